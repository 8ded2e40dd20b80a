//! Lets the record of a numbered plan tell how its replies are merged.
//!
//! A coordinator records replies by shard. After slots have moved, a retry has another plan than the copy that was committed, or none. So
//! a plan ends with a command that replies with its *layout*, the encoded [`Gather`]s, and that reply is recorded with the others.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{Gather, Plan};
use quorate_base::{Reply, codec};
use quorate_machine::{Command, Rules, Touches};

impl Plan {
    /// Adds the layout to the plan of these commands, unless a retry can do without it.
    pub fn add_layout(&mut self, commands: &[Command], rules: Rules, shard_of: impl Fn(&[u8]) -> u16) {
        let replying = self.work.values().filter(|work| !work.commands.is_empty());
        // A single shard has one reply for each command. Only a computed retry would expect something else.
        let is_plain = replying.count() < 2 && Plan::survives_moves(commands);
        let has_page = || self.gather.iter().any(|one| matches!(one, Gather::Page(..)));
        if is_plain || rules < Rules::RECORDED_PAGES && has_page() {
            return;
        }
        // Commands without keys lock whole shards, so any key will do for them.
        let (shard, key) = self.first_key().unwrap_or_else(|| (shard_of(&[]), Bytes::new()));
        if let Some(work) = self.work.get_mut(&shard)
            && let Ok(layout) = codec::encode(&self.gather)
        {
            // No command or script replies with a push message.
            let replies = vec![Reply::Push(vec![Reply::bulk(layout)])];
            work.commands.push(Command::RecordedReplies { key, replies });
            self.has_layout = true;
        }
    }

    fn first_key(&self) -> Option<(u16, Bytes)> {
        self.work.iter().find_map(|(&shard, work)| {
            work.commands.iter().find_map(|command| match command.touches() {
                Touches::Keys(keys) => keys.first().map(|&key| (shard, key.clone())),
                Touches::Everything | Touches::Shard(_) => None,
            })
        })
    }

    /// Merges the replies of a record by its layout. `None` if it has none.
    #[must_use]
    pub fn merge_by_layout(replies: &BTreeMap<u16, Vec<Reply>>) -> Option<Vec<Reply>> {
        let plan = Plan {
            gather: replies
                .values()
                .find_map(|of_shard| layout_in(of_shard.last()?))?,
            ..Plan::default()
        };
        Some(plan.merge(replies))
    }
}

fn layout_in(reply: &Reply) -> Option<Vec<Gather>> {
    if let Reply::Array(recorded) = reply
        && let [Reply::Push(items)] = &recorded[..]
        && let [Reply::Bulk(layout)] = &items[..]
    {
        return codec::decode(layout).ok();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::commands::parsed;

    fn page(keys: &[u16]) -> Reply {
        let keys = keys.iter().map(|key| Reply::bulk(key.to_string()));
        Reply::Array(vec![Reply::bulk("0"), Reply::Array(keys.collect())])
    }

    /// A key's shard is its first digit, and each command replies with the number of its shard.
    fn merged(lines: &str) -> Option<Vec<Reply>> {
        let mut commands: Vec<Command> = lines.split("; ").map(parsed).collect();
        if let Some(Command::Scan(scan)) = commands.last_mut() {
            scan.find_shards(|_| 0, |slot| slot % 3);
        }
        let shard_of = |key: &[u8]| key.first().map_or(0, |digit| u16::from(digit - b'0'));
        let mut plan = Plan::new(&commands, &[], 3, &shard_of).expect("the commands can be split");
        plan.add_layout(&commands, Rules::NEWEST, shard_of);
        let record = plan.work.into_iter().map(|(shard, work)| {
            let replies = work.commands.into_iter().map(|command| match command {
                Command::RecordedReplies { key, replies } => {
                    assert_eq!(shard_of(&key), shard, "{lines}");
                    Reply::Array(replies)
                }
                Command::Scan(_) => page(&[shard]),
                _ => Reply::Int(shard.into()),
            });
            (shard, replies.collect::<Vec<_>>())
        });
        Plan::merge_by_layout(&record.collect())
    }

    #[test]
    fn a_record_is_merged_without_its_plan() {
        assert_eq!(
            merged("INCR 2a; DEL 1a 2b; INCR 1a"),
            Some([2, 3, 1].map(Reply::Int).to_vec())
        );
        assert_eq!(merged("COPY 1a 1b"), Some(vec![Reply::Int(1)]));
        assert_eq!(merged("FLUSHALL"), Some(vec![Reply::ok()]));
        assert_eq!(merged("INCR 1a; DEL 1b 1c"), None);
        assert_eq!(
            merged("INCR 1a; SCAN 0"),
            Some(vec![Reply::Int(1), page(&[0, 1, 2])])
        );
    }

    #[test]
    fn recorded_layouts_keep_their_encoding() {
        let from = vec![(1, 0, vec![2])];
        let layout = vec![Gather::One(1, 2), Gather::Scatter { len: 3, from }];
        assert_eq!(codec::encode(&layout).unwrap(), [2, 0, 1, 2, 7, 3, 1, 1, 0, 1, 2]);
    }
}
