//! The users and their rights. Like the cluster map, they are part of the replicated state of the first coordinator's group.
//!
//! The state stores a user's rules as text and doesn't interpret them (`gateway/access/` does). Nodes of different releases know different
//! commands, and their replicas must agree nevertheless.
//!
//! Change feeds are registered here too, under names that no user can have, because a user's right to a feed's key depends on its filter.
//! So are notes that have to change together with the users, and the fact that the cluster is a standby, which takes the right to write from
//! all users. Like any change of the users, that holds on all nodes when it is acknowledged.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::feed::Filter;
use quorate_base::bounds::USER_CHANGES_KEPT;
use quorate_base::codec::{self, CodecError};

/// The names of registered feeds begin with this. Those of users have no spaces.
const FEED: &str = "feed ";
/// An entry that is there as long as only feeds were changed, and never the users.
const ONLY_FEEDS: &str = "feed only";
/// An entry that is there while the cluster is a standby. It is named like a feed, so that release 0.4.0 doesn't take it for a user.
const STANDBY: &str = "feed standby";

/// The names of notes begin with this. A note's first rule is empty, so that no release takes it for a feed.
const NOTE: &str = "feed note ";

fn is_feed(name: &[u8]) -> bool {
    name.starts_with(FEED.as_bytes())
}

fn feed_name(id: u64) -> Bytes {
    format!("{FEED}{id:x}").into()
}

/// A user's rules, each as `ACL SETUSER` takes it. Some have the hashes of passwords, so logs don't show them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRules(pub Vec<Bytes>);

impl fmt::Debug for UserRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} rules)", self.0.len())
    }
}

impl UserRules {
    fn weight(&self) -> usize {
        self.0.iter().map(|rule| rule.len() + 16).sum()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredUser {
    /// The version of the users that this one came with. It tells a user from an earlier one with the same name.
    pub since: u64,
    pub rules: UserRules,
}

/// All users. At version 0 there is only `default`, who needs no password and may do everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Users {
    version: u64,
    by_name: BTreeMap<Bytes, StoredUser>,
    /// The numbers of the last changes.
    changes: Vec<u64>,
}

/// A change of the users, in a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsersChange {
    /// A random number, by which a change that is logged twice has an effect only once.
    pub number: u64,
    /// The version that is changed. If there is a newer one, the change has no effect.
    pub from: u64,
    /// Users to remove, before others are added. One that is in both lists counts as another user from then on.
    pub removed: Vec<Bytes>,
    pub put: BTreeMap<Bytes, UserRules>,
}

impl UsersChange {
    /// Approximate size in bytes, for limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        let put = self.put.iter().map(|(name, rules)| name.len() + rules.weight());
        64 + put.sum::<usize>() + self.removed.iter().map(|name| name.len() + 16).sum::<usize>()
    }
}

impl Users {
    /// Grows with each change.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The stored users, sorted by name. `default` may not be among them.
    pub fn iter(&self) -> impl Iterator<Item = (&Bytes, &StoredUser)> {
        self.by_name.iter().filter(|(name, _)| !is_feed(name))
    }

    /// Whether the users were ever changed.
    #[must_use]
    pub fn are_set(&self) -> bool {
        self.version > 0 && !self.by_name.contains_key(ONLY_FEEDS.as_bytes())
    }

    /// The registered feeds of clients.
    pub fn feeds(&self) -> impl Iterator<Item = Filter> {
        self.all_feeds().filter(|filter| !filter.is_for_replicas())
    }

    /// The registered feeds, with that of Redis replicas.
    pub fn all_feeds(&self) -> impl Iterator<Item = Filter> {
        let entries = self.by_name.iter().filter(|(name, _)| is_feed(name));
        entries.filter_map(|(_, entry)| codec::decode_whole(entry.rules.0.first()?).ok())
    }

    /// The change that registers a feed.
    ///
    /// # Errors
    /// The filter can't be encoded.
    pub fn with_feed(&self, number: u64, filter: &Filter) -> Result<UsersChange, CodecError> {
        let mut change = self.without_feeds(number, &[]);
        let rules = UserRules(vec![codec::encode(filter)?.into()]);
        change.put.insert(feed_name(filter.id), rules);
        Ok(change)
    }

    /// The change that removes the feeds with these ids.
    #[must_use]
    pub fn without_feeds(&self, number: u64, ids: &[u64]) -> UsersChange {
        let only_feeds = (!self.are_set()).then(|| (ONLY_FEEDS.into(), UserRules::default()));
        UsersChange {
            number,
            from: self.version,
            removed: ids.iter().copied().map(feed_name).collect(),
            put: only_feeds.into_iter().collect(),
        }
    }

    /// Whether only imports may write.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.by_name.contains_key(STANDBY.as_bytes())
    }

    /// The change that makes the cluster a standby, or ends that.
    #[must_use]
    pub fn as_standby(&self, number: u64, is_standby: bool) -> UsersChange {
        let mut change = self.without_feeds(number, &[]);
        if is_standby {
            change.put.insert(STANDBY.into(), UserRules::default());
        } else {
            change.removed.push(STANDBY.into());
        }
        change
    }

    /// The text of a note.
    #[must_use]
    pub fn note(&self, name: &str) -> Option<&Bytes> {
        self.by_name
            .get(format!("{NOTE}{name}").as_bytes())?
            .rules
            .0
            .get(1)
    }

    /// Adds a note to a change of these users. Notes alone don't make the users count as [set](Users::are_set).
    pub fn add_note(&self, change: &mut UsersChange, name: &str, text: Bytes) {
        let mut changed = change.put.keys().chain(&change.removed);
        if !self.are_set() && changed.all(|name| is_feed(name)) {
            change.put.insert(ONLY_FEEDS.into(), UserRules::default());
        }
        let rules = UserRules(vec![Bytes::new(), text]);
        change.put.insert(format!("{NOTE}{name}").into(), rules);
    }

    /// Approximate size in bytes, for limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        let users = self.by_name.iter();
        users
            .map(|(name, user)| 64 + name.len() + user.rules.weight())
            .sum()
    }

    /// Applies a change. Returns whether it is in effect, now or already.
    pub fn change(&mut self, change: UsersChange) -> bool {
        if self.changes.contains(&change.number) {
            return true;
        }
        if change.from != self.version {
            return false;
        }
        self.version += 1;
        self.by_name.remove(ONLY_FEEDS.as_bytes());
        for name in &change.removed {
            self.by_name.remove(name);
        }
        for (name, rules) in change.put {
            let since = self.by_name.get(&name).map_or(self.version, |user| user.since);
            self.by_name.insert(name, StoredUser { since, rules });
        }
        if USER_CHANGES_KEPT.is_reached(self.changes.len()) {
            self.changes.remove(0);
        }
        self.changes.push(change.number);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(number: u64, from: u64, removed: &[&'static str], put: &[&'static str]) -> UsersChange {
        let names = |names: &[&'static str]| names.iter().map(|name| Bytes::from(*name)).collect::<Vec<_>>();
        let rules = UserRules(vec![Bytes::from("on")]);
        UsersChange {
            number,
            from,
            removed: names(removed),
            put: names(put).into_iter().map(|name| (name, rules.clone())).collect(),
        }
    }

    #[test]
    fn a_change_of_older_users_has_no_effect_but_a_repeated_one_counts_as_made() {
        let mut users = Users::default();
        assert!(users.change(change(7, 0, &[], &["ann"])));
        assert!(!users.change(change(8, 0, &["ann"], &[])));
        assert!(users.change(change(7, 0, &[], &["ann"])));
        assert_eq!((users.version(), users.iter().count()), (1, 1));
    }

    #[test]
    fn a_user_who_was_removed_is_not_the_one_who_comes_back() {
        let mut users = Users::default();
        let since = |users: &Users| users.iter().map(|(_, user)| user.since).collect::<Vec<_>>();
        assert!(users.change(change(1, 0, &[], &["ann"])));
        assert!(users.change(change(2, 1, &[], &["ann"])));
        assert_eq!(since(&users), [1]);
        assert!(users.change(change(3, 2, &["ann"], &["ann"])));
        assert_eq!(since(&users), [3]);
    }

    #[test]
    fn feeds_are_no_users() {
        let filter = Filter {
            id: 7,
            key: "changes".into(),
            prefixes: vec!["a".into()],
            database: None,
        };
        let mut users = Users::default();
        assert!(users.change(users.with_feed(1, &filter).expect("it is encoded")));
        assert!(!users.are_set() && users.iter().next().is_none());
        assert!(users.change(change(2, 1, &[], &["ann"])));
        assert_eq!(users.feeds().collect::<Vec<_>>(), [filter]);
        assert!(users.change(users.without_feeds(3, &[7])));
        assert!(users.are_set() && users.feeds().next().is_none());
    }

    #[test]
    fn notes_are_neither_users_nor_feeds() {
        let mut users = Users::default();
        for (from, put) in [(0, &[][..]), (1, &["ann"])] {
            let mut change = change(from, from, &[], put);
            users.add_note(&mut change, "count", from.to_string().into());
            assert!(users.change(change));
            assert_eq!(users.note("count"), Some(&Bytes::from(from.to_string())));
            assert_eq!((users.are_set(), users.iter().count()), (from == 1, put.len()));
            assert_eq!(users.all_feeds().count(), 0);
        }
    }

    #[test]
    fn the_feed_of_replicas_is_registered_but_not_listed() {
        let filter = Filter {
            id: 7,
            key: crate::feed::replication_key(),
            prefixes: vec![Bytes::new()],
            database: None,
        };
        let mut users = Users::default();
        assert!(users.change(users.with_feed(1, &filter).expect("it is encoded")));
        assert_eq!((users.all_feeds().count(), users.feeds().count()), (1, 0));
    }

    #[test]
    fn a_standby_has_no_further_user_or_feed_and_outlasts_their_changes() {
        let mut users = Users::default();
        assert!(users.change(users.as_standby(1, true)));
        assert!(!users.are_set() && users.iter().next().is_none() && users.all_feeds().next().is_none());
        assert!(users.change(change(2, 1, &[], &["ann"])) && users.is_standby());
        assert!(users.change(users.as_standby(3, false)));
        assert!(users.are_set() && !users.is_standby());
    }

    #[test]
    fn rules_are_not_shown_in_logs() {
        let shown = format!("{:?}", change(1, 0, &[], &["ann"]));
        assert!(shown.contains("(1 rules)"), "{shown}");
    }
}
