//! Has one replica of each shard count its keys, and adds up the counts.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use tokio::time::Instant;

use super::asking::{ANSWER, Unanswered};
use super::counts::WAIT;
use super::walk::{LARGEST_MAX, SEPARATOR};
use crate::rpc::activity::{ActivityReply, ActivityRequest, KeyCount, KeyScope, Prefix};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::GroupId;
use quorate_host::elsewhere;

/// Prefixes that are shown.
const SHOWN_MAX: usize = 20;
/// A prefix within another one is shown if it has this percentage of all bytes. Most others end with an id.
const NESTED_PERCENT_MIN: u64 = 1;

/// The keys of all shards that have answered.
#[derive(Debug)]
pub struct ClusterKeys {
    pub count: KeyCount,
    /// Of the oldest count.
    pub age_ms: u64,
    pub unanswered: Vec<(GroupId, Unanswered)>,
}

pub(super) async fn of_cluster(router: &Router, scope: KeyScope) -> ClusterKeys {
    let request = PeerRequest::Activity(ActivityRequest::Keys(scope));
    let mut shards = router.all_groups();
    shards.retain(|group| matches!(group, GroupId::Shard(_)));
    let answers = join_all(shards.iter().map(|&shard| of_shard(router, shard, &request))).await;
    let (mut counts, mut age_ms, mut unanswered) = (Vec::new(), 0, Vec::new());
    for (shard, answer) in shards.into_iter().zip(answers) {
        match answer {
            Ok((count, age)) => {
                counts.push(count);
                age_ms = age_ms.max(age);
            }
            Err(why) => unanswered.push((shard, why)),
        }
    }
    ClusterKeys {
        count: elsewhere(async move { sum(&counts) }).await,
        age_ms,
        unanswered,
    }
}

/// Asks the leader first, so that all gateways share its count, and then the other voters.
async fn of_shard(
    router: &Router,
    shard: GroupId,
    request: &PeerRequest,
) -> Result<(Arc<KeyCount>, u64), Unanswered> {
    let mut voters = router.map().get().groups.get(&shard).cloned().unwrap_or_default();
    let leader = router.leader(shard);
    voters.sort_by_key(|&node| node != leader);
    // Enough for one replica that hangs.
    let deadline = Instant::now() + 2 * (WAIT + ANSWER);
    for node in voters {
        let limit = deadline.min(Instant::now() + WAIT + ANSWER);
        match router.ask_member(node, shard, request, limit).await {
            Some(PeerReply::Activity(ActivityReply::Keys { count, age_ms })) => return Ok((count, age_ms)),
            Some(PeerReply::Activity(ActivityReply::Counting)) => return Err(Unanswered::Counting),
            _ => {}
        }
    }
    Err(Unanswered::Silent)
}

fn sum(counts: &[Arc<KeyCount>]) -> KeyCount {
    let bytes = counts.iter().map(|count| count.bytes).sum();
    let mut largest: Vec<_> = counts.iter().flat_map(|count| &count.largest).collect();
    largest.sort_by_key(|key| Reverse(key.bytes));
    let all = sum_of_prefixes(counts);
    let prefixes = shown(&all, bytes);
    KeyCount {
        keys: counts.iter().map(|count| count.keys).sum(),
        bytes,
        largest: largest.into_iter().take(LARGEST_MAX).cloned().collect(),
        lacks_prefixes: prefixes.len() < all.len() || counts.iter().any(|count| count.lacks_prefixes),
        prefixes,
    }
}

/// The most bytes come first. A sum is exact only if no shard may have left the prefix out.
fn sum_of_prefixes(counts: &[Arc<KeyCount>]) -> Vec<Prefix> {
    let lacking = counts.iter().filter(|count| count.lacks_prefixes).count();
    // Each with the number of shards that may have left it out.
    let mut sums = BTreeMap::new();
    for count in counts {
        for prefix in &count.prefixes {
            let add = |(sum, _): &mut (Prefix, usize)| {
                sum.keys += prefix.keys;
                sum.bytes += prefix.bytes;
                sum.is_exact &= prefix.is_exact;
            };
            let entry = sums.entry((prefix.database, &prefix.text)).and_modify(add);
            let (_, doubts) = entry.or_insert_with(|| (prefix.clone(), lacking));
            *doubts = doubts.saturating_sub(count.lacks_prefixes.into());
        }
    }
    let finished = |(sum, doubts): (Prefix, usize)| Prefix {
        is_exact: sum.is_exact && doubts == 0,
        ..sum
    };
    let mut all: Vec<Prefix> = sums.into_values().map(finished).collect();
    all.sort_by_key(|prefix| Reverse(prefix.bytes));
    all
}

/// Leaves out small nested prefixes, and those whose keys all have the same longer one.
fn shown(all: &[Prefix], bytes: u64) -> Vec<Prefix> {
    let is_nested = |prefix: &Prefix| prefix.text.iter().rev().skip(1).any(|&byte| byte == SEPARATOR);
    let is_large = |prefix: &Prefix| prefix.bytes * 100 >= bytes * NESTED_PERCENT_MIN;
    let nested: Vec<&Prefix> = all.iter().filter(|one| is_nested(one) && is_large(one)).collect();
    let has_longer = |prefix: &Prefix| {
        nested.iter().any(|other| {
            (other.database, other.keys) == (prefix.database, prefix.keys)
                && (1..other.text.len()).contains(&prefix.text.len())
                && other.text.starts_with(&prefix.text)
        })
    };
    let is_shown = |prefix: &&Prefix| (!is_nested(prefix) || is_large(prefix)) && !has_longer(prefix);
    all.iter().filter(is_shown).take(SHOWN_MAX).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each key has 10 bytes.
    fn shard(lacks_prefixes: bool, prefixes: &[(&'static str, u64)]) -> Arc<KeyCount> {
        let prefix = |&(text, keys): &(&'static str, u64)| Prefix {
            database: 0,
            text: text.into(),
            keys,
            bytes: 10 * keys,
            is_exact: true,
        };
        Arc::new(KeyCount {
            keys: 1000,
            bytes: 10_000,
            largest: Vec::new(),
            prefixes: prefixes.iter().map(prefix).collect(),
            lacks_prefixes,
        })
    }

    fn rows(counts: &[Arc<KeyCount>]) -> Vec<String> {
        let row = |one: &Prefix| {
            let sign = if one.is_exact { "=" } else { ">=" };
            format!("{} {sign} {}", one.text.escape_ascii(), one.keys)
        };
        sum(counts).prefixes.iter().map(row).collect()
    }

    #[test]
    fn a_sum_is_a_lower_bound_if_a_shard_may_have_left_the_prefix_out() {
        let whole = shard(false, &[("a:", 900), ("b:", 100)]);
        let partial = shard(true, &[("a:", 500), ("c:", 50)]);
        assert_eq!(rows(&[whole, partial]), ["a: = 1400", "b: >= 100", "c: = 50"]);
    }

    #[test]
    fn prefixes_that_tell_nothing_are_left_out() {
        let prefixes = [
            ("app:", 499),
            ("app:user:", 499),
            ("app:user:7:", 2),
            ("", 499),
            ("rare:", 2),
        ];
        assert_eq!(
            rows(&[shard(false, &prefixes)]),
            [" = 499", "app:user: = 499", "rare: = 2"]
        );
    }
}
