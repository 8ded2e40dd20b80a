//! Golden bytes of each variant of a log entry, a read and their answers (`src/machine/format/`, `src/txn/format.rs`). Release 0.3.0 has
//! written them, except for the variants that came later. None of them may ever change.

use std::fmt::{Debug, Write};
use std::sync::Arc;

use quorate_base::{GroupId, Reply, RetryReason, codec};
use quorate_machine::feed::FeedStep;
use quorate_machine::map::{MapChange, MapRefusal};
use quorate_machine::settings::SettingsChange;
use quorate_machine::users::UsersChange;
use quorate_machine::{
    Age, Batch, Body, ClusterState, Condition, Decide, Decision, Failed, Fate, Finish, FunctionChange, Mode,
    No, Origin, Prepare, Read, Refusal, Request, RequestOption, Response, Room, Rules, Scope, Seen, Segment,
    SessionEnd, SlotStep, Stage, Staged, Terms, Ticket, Vote, Yield,
};
use quorate_txn::{Answer, Part, Txn};
use serde::Serialize;
use serde::de::DeserializeOwned;
use test_support::talk::{at_version, attempt, commands_of, txn};

const SHARD: GroupId = GroupId::Shard(3);

#[track_caller]
fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, golden: &str) {
    let bytes = codec::encode(value).expect("it can be encoded");
    let mut hex = String::new();
    for byte in &bytes {
        write!(hex, "{byte:02x}").expect("it is a string");
    }
    assert_eq!(hex, golden, "{value:?}");
    assert_eq!(&codec::decode::<T>(&bytes).expect("it can be decoded"), value);
}

fn watching() -> Terms {
    vec![at_version("w", 5)].into()
}

fn failed() -> Failed {
    Failed {
        at: 2,
        reply: Reply::Int(1),
    }
}

fn staged() -> Staged {
    Staged {
        attempt: attempt(2, 3),
        participants: vec![SHARD],
        deadline: 4,
    }
}

#[test]
fn conditions() {
    let key = || "k".into();
    check(
        &Condition::Key {
            key: key(),
            version: 1,
        },
        "00016b01",
    );
    check(
        &Condition::Absent {
            key: key(),
            expired: 1,
            removed: 2,
        },
        "01016b0102",
    );
    check(&Condition::Whole { version: 1 }, "0201");
    check(&Condition::Held { key: key(), token: 1 }, "03016b01");
    check(&Condition::Given(1), "0401");
    check(
        &Condition::Pending {
            key: key(),
            delivery: None,
        },
        "08016b00",
    );
    check(
        &commands_of("XACKCHECK k g c 1-2")[0]
            .requires()
            .expect("it is a check"),
        "08016b0101670163010200",
    );
    check(&Condition::At(1), "0a01");
    check(
        &Condition::Digest {
            key: key(),
            digest: 1,
        },
        "0b016b01",
    );
    check(
        &Condition::Entries {
            key: key(),
            digest: 1,
        },
        "10016b01",
    );
}

#[test]
fn options() {
    let segment = Segment {
        rank: 2,
        end: 3,
        is_strict: true,
    };
    check(&Terms::from(RequestOption::ScriptTime(1)), "010501");
    check(&Terms::from(RequestOption::RepliesWithin(1)), "010601");
    check(&Terms::from(RequestOption::AllowsOom), "0107");
    check(&Terms::from(RequestOption::Yield(Yield::Offered)), "010900");
    check(
        &Terms::from(RequestOption::Yield(Yield::Peak {
            key: "k".into(),
            len: 2,
        })),
        "010901016b02",
    );
    check(&Terms::from(RequestOption::Yield(Yield::Later)), "010902");
    check(&Terms::from(RequestOption::Yield(Yield::Apart)), "010903");
    check(&Terms::from(RequestOption::Yield(Yield::Joined)), "010904");
    check(
        &Terms::from(RequestOption::Segments(vec![segment])),
        "010c01020301",
    );
    check(&Terms::from(RequestOption::Unrecorded(1..2)), "010d0102");
    check(&Terms::from(RequestOption::Watch), "010e");
    check(&Terms::from(RequestOption::Renewed), "010f");
    let shared = quorate_machine::SharedTime {
        time: 7,
        is_awaited: true,
    };
    check(&Terms::from(RequestOption::SharedTime(shared)), "01120701");
    let member = quorate_machine::Member {
        id: quorate_base::RequestId { session: 1, seq: 2 },
        below: 3,
        share: vec![(quorate_base::GroupId::Shard(4), 5..6)],
    };
    check(
        &Terms::from(RequestOption::Members(vec![member])),
        "0113010102030101040506",
    );
}

/// Replicas compare digests of their encoded state, which has the requests that wait for locks.
#[test]
fn options_keep_their_places_among_the_conditions() {
    let (whole, given, allows_oom, unrecorded, renewed) = ([2, 9], [4, 1], [7], [13, 1, 2], [15]);
    let released = [
        &[6][..],
        &allows_oom,
        &whole,
        &unrecorded,
        &unrecorded,
        &given,
        &renewed,
    ]
    .concat();
    let terms: Terms = codec::decode(&released).expect("it can be decoded");
    assert_eq!(
        terms.conditions,
        [Condition::Whole { version: 9 }, Condition::Given(1)]
    );
    assert_eq!(terms.options.iter().count(), 4);
    assert_eq!(codec::encode(&terms).expect("it can be encoded"), released);
    assert!(codec::decode::<Condition>(&allows_oom).is_err());
}

#[test]
fn entries() {
    let request = Request {
        id: Some(txn(5)),
        below: 6,
        deadline: 7,
        body: Body::Sweep,
    };
    let origin = Origin { node: 1, nonce: 2 };
    check(
        &Batch {
            origin,
            time: 3,
            seed: 4,
            requests: vec![request],
        },
        "0102030401010905060703",
    );
    check(&Ticket { index: 1, at: 2 }, "0102");
    check(&[Mode::Each, Mode::Strict, Mode::Together], "000102");
    check(&Body::Withdraw, "09");
    check(&Body::Digest, "0a");
    check(&Body::Rules(Rules::RELEASE_0_3), "0e05");
    check(
        &Body::EndSession(SessionEnd {
            session: 2,
            below: 3,
            is_drained: true,
        }),
        "18020301",
    );
}

#[test]
fn requests_to_shards() {
    let prepare = Prepare {
        attempt: attempt(2, 3),
        age: Age(4, txn(5)),
        coordinator: GroupId::Coordinator(6),
        deadline: 7,
        scope: Scope::All,
        terms: watching(),
        commands: commands_of("GET k").into(),
        strict: true,
    };
    check(
        &Body::Run {
            commands: commands_of("GET k"),
            terms: watching(),
            mode: Mode::Together,
        },
        "000100016b010001770502",
    );
    check(
        &Body::Prepare(Box::new(prepare)),
        "01090201030409050006070101000177050100016b01",
    );
    check(
        &Body::Finish(Finish {
            attempt: attempt(2, 3),
            commit: true,
            deadline: 4,
        }),
        "02090201030104",
    );
    check(
        &Body::Inquire {
            attempt: attempt(2, 3),
            deadline: 4,
        },
        "040902010304",
    );
    check(&Body::Forget(vec![attempt(2, 3)]), "080109020103");
    check(&Body::Evict(vec![("k".into(), 2)]), "0b01016b02");
    check(&Body::Full, "0c");
    check(
        &Body::Functions(Box::new(FunctionChange::Delete { name: "f".into() })),
        "0d010166",
    );
    check(&Body::Slots(Box::new(SlotStep::Reopen { id: 2 })), "110102");
    check(&Body::Used(vec![("k".into(), 2)]), "1501016b02");
    check(&Body::Feeds(Box::new(FeedStep::Stop(2))), "160102");
    check(
        &Body::Room {
            room: Room {
                soft: 1,
                hard: 2,
                later: 3,
            },
            from: 4,
        },
        "1701020304",
    );
}

#[test]
fn requests_to_coordinators() {
    let stage = || {
        Box::new(Stage {
            staged: staged(),
            refused: Some(attempt(5, 6)),
        })
    };
    let decision = Decision::Commit {
        attempt: attempt(4, 5),
        participants: vec![(SHARD, vec![Reply::Int(1)])],
        deadline: 6,
    };
    let decide = Decide {
        txn: txn(2),
        deadline: 3,
        decision,
        refused: None,
        acknowledged: true,
    };
    let users = UsersChange {
        number: 1,
        from: 2,
        removed: Vec::new(),
        put: [].into(),
    };
    let state = ClusterState {
        map: quorate_machine::map::ClusterMap::default(),
        users: Arc::default(),
        settings: Arc::default(),
    };
    check(&Body::Stage(stage()), "0509020103010103040109050106");
    check(
        &Body::StageBatch(stage(), Vec::new()),
        "140902010301010304010905010600",
    );
    check(
        &Body::Decide(Box::new(decide)),
        "060902030009040105010103010202060001",
    );
    check(&Body::Retire(txn(2)), "070902");
    check(&Body::Map(Box::new(MapChange::Leaves(2, true))), "0f020201");
    check(&Body::Users(Box::new(users)), "1001020000");
    check(&Body::Settings(Box::new(SettingsChange::BackedUp(2))), "120102");
    check(
        &Body::Recovered(Box::new(state)),
        "13000000000000000000000000000000000000000000",
    );
}

#[test]
fn responses() {
    check(&Response::Replies(vec![Reply::Int(1)]), "00010202");
    check(&Response::Conflict, "01");
    check(&Response::Failed(failed()), "02020202");
    check(&Response::Vote(Vote::Yes(vec![Reply::Int(1)])), "0300010202");
    check(&Response::Vote(Vote::No(No::Failed(failed()))), "030104020202");
    check(&Response::Done, "04");
    check(&Response::Decision(Decision::Abort), "0501");
    check(&Response::Staged(staged()), "060902010301010304");
    check(&Response::Refused(Refusal::Deadline), "0700");
    check(&Response::MapRefused(MapRefusal::NoMap), "0800");
    check(
        &[
            No::Condition,
            No::Locked,
            No::Late,
            No::Full,
            No::Again(RetryReason::Moved),
        ],
        "0001020305",
    );
    check(
        &[
            Refusal::Full,
            Refusal::Finished,
            Refusal::Misdirected,
            Refusal::Again(RetryReason::Moved),
            Refusal::Claimed,
        ],
        "0102030405",
    );
}

#[test]
fn reasons_to_retry() {
    check(&RetryReason::ALL.map(Refusal::Again), "040601060206030604");
    check(&No::Again(RetryReason::Yielded), "0601");
    check(&Answer::Again(RetryReason::Yielded), "0501");
    check(&Seen::WatchInDoubt, "10");
}

#[test]
fn reads() {
    let commands = || commands_of("GET k");
    check(
        &Read::Run {
            commands: commands(),
            terms: watching(),
            seed: 2,
            versions: true,
            misses: false,
        },
        "000100016b0100017705020100",
    );
    check(&Read::Status(txn(2)), "010902");
    check(&Read::Staged(vec![attempt(2, 3)]), "020109020103");
    check(
        &Read::Values {
            keys: vec!["k".into()],
            most: 2,
        },
        "0301016b02",
    );
    check(
        &[Read::Functions(9), Read::Map(9), Read::Users(9)],
        "040905090609",
    );
    check(
        &Read::Pipeline {
            commands: commands(),
            seed: 2,
            misses: false,
            since: Some(3),
        },
        "070100016b02000103",
    );
    check(&Read::Settings, "08");
    check(&Read::Captured { feed: 1, from: 2 }, "090102");
    check(&Read::Session(txn(2)), "0a0902");
}

#[test]
fn answers_to_reads() {
    let (replies, missed) = (|| vec![Reply::Int(1)], || vec!["m".into()]);
    check(
        &Seen::Run {
            replies: replies(),
            touched: vec![at_version("w", 5)],
            missed: missed(),
        },
        "00010202010001770501016d",
    );
    check(&Seen::Conflict, "01");
    check(&Seen::Decision(Decision::Abort), "0201");
    check(
        &[Fate::Unknown, Fate::Waits, Fate::Executed, Fate::Refused].map(Seen::Request),
        "0300030103020303",
    );
    check(&Seen::Staged(vec![attempt(2, 3)]), "040109020103");
    check(&Seen::Nothing, "05");
    check(
        &Seen::Values {
            held: vec![None],
            touched: watching(),
        },
        "0601000100017705",
    );
    check(&Seen::TooMuch(2), "0702");
    check(
        &[Seen::Functions(None), Seen::Map(None), Seen::Users(None)],
        "080009000a00",
    );
    check(&Seen::Moved, "0b");
    check(
        &Seen::Pipeline {
            replies: replies(),
            missed: missed(),
            unchanged: 2,
            settled: 3,
        },
        "0c01020201016d0203",
    );
    check(&Seen::Settings(Arc::default()), "0d000000");
    check(&Seen::Captured(Box::default()), "0e00000000000000");
    check(
        &Seen::Session(quorate_machine::SessionReport::default()),
        "0f000000",
    );
}

#[test]
fn transactions() {
    let part = Part {
        shard: SHARD,
        scope: Scope::All,
        terms: watching(),
        commands: commands_of("GET k").into(),
    };
    check(
        &Txn {
            id: txn(2),
            below: 3,
            started: 4,
            deadline: 5,
            parts: vec![part],
            strict: true,
            members: Vec::new(),
        },
        "09020304050101030101000177050100016b01",
    );
    check(
        &Answer::Committed(vec![(SHARD, vec![Reply::Int(1)])]),
        "00010103010202",
    );
    check(&Answer::Conflict, "01");
    check(&Answer::Failed(SHARD, failed()), "020103020202");
    check(&Answer::Aborted("x".into()), "030178");
    check(&Answer::Again(RetryReason::Moved), "04");
}
