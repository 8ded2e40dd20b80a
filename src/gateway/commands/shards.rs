//! `QUORATE SHARDS`: the shards of the cluster, and the slots that move between them. The admin port has the list as JSON, with the same
//! names.

use bytes::Bytes;

use crate::catalogue::errors::text;
use crate::observe::replies::{Fields, array, done, failed, int, record, word};
use quorate_base::slot::{SLOTS, slot_of_name};
use quorate_base::{GroupId, Reply};
use quorate_cluster::{Context, Giving, Node, ShardRow, SlotsRow, map};
use quorate_machine::SlotSet;
use quorate_machine::settings::ShardAction;

/// `QUORATE SHARDS`: a map for each shard. `OF key` names the one that has a key. `SET n` changes how many there are, `MOVE from to [slots]`
/// moves slots of one shard to another, and `STOP` ends that. `SET AUTO` lets the cluster choose their number.
pub(crate) async fn shards(node: &Node, context: &Context, args: &[Bytes]) -> Reply {
    match args {
        [] => {
            let rows = map::shards(node).await;
            rows.map_or_else(failed, |rows| array(&rows, |row| record(fields(row))))
        }
        // By the map that this node knows, so it works in an outage, too.
        [sub, key] if sub.eq_ignore_ascii_case(b"of") => {
            let shard = node.ring().shard_of_slot(slot_of_name(key));
            word(GroupId::Shard(shard))
        }
        [sub, mode] if sub.eq_ignore_ascii_case(b"set") && mode.eq_ignore_ascii_case(b"auto") => {
            done(map::set_auto_shards(node, context).await)
        }
        [sub, number] if sub.eq_ignore_ascii_case(b"set") => match text(number).parse::<u16>() {
            Ok(shards) => done(map::set_shards(node, context, shards).await),
            Err(_) => Reply::err("ERR the number of shards must be 1 to 1024, or AUTO"),
        },
        [sub] if sub.eq_ignore_ascii_case(b"stop") => done(map::stop_slots(node, context).await),
        [sub, from, to, rest @ ..] if sub.eq_ignore_ascii_case(b"move") && rest.len() < 2 => {
            let (Some(from), Some(to)) = (shard(from), shard(to)) else {
                return Reply::err("ERR expected a shard number, or a name such as shard-2");
            };
            if from == to {
                return Reply::err("ERR the two shards are the same");
            }
            let Some(which) = rest
                .first()
                .map_or(Some(Giving::Tenth), |slots| giving(&text(slots)))
            else {
                return Reply::err("ERR expected a number of slots, or ranges such as 0-99,200-200");
            };
            let given = map::give_slots(node, context, from, to, which).await;
            given.map_or_else(failed, Reply::count)
        }
        _ => Reply::err(
            "ERR try QUORATE SHARDS, QUORATE SHARDS OF key, QUORATE SHARDS SET n|AUTO, QUORATE SHARDS MOVE from to [slots], or QUORATE \
             SHARDS STOP",
        ),
    }
}

fn shard(name: &[u8]) -> Option<u16> {
    let name = text(name);
    name.strip_prefix("shard-").unwrap_or(&name).parse().ok()
}

/// A number of slots, or ranges of them.
fn giving(slots: &str) -> Option<Giving> {
    if !slots.contains('-') {
        return slots.parse().ok().map(Giving::Count);
    }
    let mut set = SlotSet::default();
    for range in slots.split(',') {
        let (first, last) = range.split_once('-')?;
        let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
        if first > last || last >= SLOTS {
            return None;
        }
        set.extend(first..=last);
    }
    Some(Giving::These(set))
}

fn fields(row: &ShardRow) -> Fields {
    let load = row.load.as_deref();
    let action = |it: &ShardAction| record([("at_ms", int(it.at)), ("text", word(&it.text))]);
    vec![
        ("shard", int(row.shard.into())),
        ("leader", load.map_or(Reply::Nil, |load| int(load.node))),
        ("slots", Reply::count(row.slots)),
        ("keys", load.map_or(Reply::Nil, |load| int(load.keys))),
        ("bytes", load.map_or(Reply::Nil, |load| int(load.bytes))),
        ("writes", load.map_or(Reply::Nil, |load| int(load.writes))),
        ("gives", array(&row.gives, |gives| record(slots_fields(gives)))),
        ("mode", word(if row.is_auto { "auto" } else { "fixed" })),
        ("actions", array(&row.actions, action)),
    ]
}

fn slots_fields(row: &SlotsRow) -> Fields {
    vec![
        ("to", int(row.to.into())),
        ("slots", Reply::count(row.slots)),
        ("age_ms", row.age.map_or(Reply::Nil, int)),
        ("progress", word(&row.progress)),
        ("waits_for", row.waits_for.as_deref().map_or(Reply::Nil, word)),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::nodes::as_json;
    use quorate_cluster::ShardLoad;

    #[test]
    fn slots_are_a_number_or_ranges() {
        assert_eq!(giving("500"), Some(Giving::Count(500)));
        let ranges = [7, 0, 1, 2].into_iter().collect();
        assert_eq!(giving("0-2,7-7"), Some(Giving::These(ranges)));
        for wrong in ["", "-", "-5", "5-", "2-1", "0-16384", "1-2,9", "a-b", "x"] {
            assert_eq!(giving(wrong), None, "{wrong:?}");
        }
        assert_eq!(
            [shard(b"shard-2"), shard(b"2"), shard(b"two")],
            [Some(2), Some(2), None]
        );
    }

    #[test]
    fn a_shard_without_a_leader_has_only_what_the_map_knows() {
        let gives = SlotsRow {
            from: 1,
            to: 4,
            slots: 512,
            age: None,
            progress: String::new(),
            waits_for: Some("its turn".into()),
        };
        let mut row = ShardRow {
            shard: 1,
            slots: 4096,
            load: None,
            gives: vec![gives],
            is_auto: true,
            actions: Vec::new(),
        };
        let gives = json!([{"to": 4, "slots": 512, "age_ms": null, "progress": "", "waits_for": "its turn"}]);
        let silent = json!({
            "shard": 1, "leader": null, "slots": 4096, "keys": null, "bytes": null, "writes": null, "gives": gives,
            "mode": "auto", "actions": []
        });
        assert_eq!(as_json(&record(fields(&row))), silent);
        row.load = Some(Box::new(ShardLoad {
            node: 3,
            keys: 7,
            ..ShardLoad::default()
        }));
        let told = as_json(&record(fields(&row)));
        assert_eq!((&told["leader"], &told["keys"]), (&json!(3), &json!(7)));
    }
}
