//! What the random runs leave out: filters, formats, limits, and what clients may do to a feed.

use bytes::Bytes;
use quorate_base::Reply;
use quorate_base::bounds::CAPTURED_BYTES_MAX;
use quorate_base::database::key_in;
use quorate_base::limits::{CLOSED_MS_MAX, FEED_ENTRY_BYTES};
use quorate_machine::commands::FeedCommand;
use quorate_machine::feed::{Feed, FeedStep, Format};
use quorate_machine::{Body, Command, Mode, Request, Response, SlotSet, SlotStep, Terms, Vote};

use super::cluster::{Cluster, FIRST_SHARDS};
use super::commands_in;
use crate::machine::digest::thawed;
use test_support::feed::{
    Consumer, Content, ID, KEY, Merging, Shards, Taken, command_in, of_all_keys, running,
};
use test_support::talk::*;

fn set(key: &str, value: impl Into<Bytes>) -> Command {
    command_in(0, &["SET".into(), key.to_string().into(), value.into()])
}

fn error(response: &Response) -> String {
    match response {
        Response::Replies(replies) => match &replies[..] {
            [Reply::Error(text)] => text.clone(),
            other => panic!("no error: {other:?}"),
        },
        other => panic!("no reply: {other:?}"),
    }
}

fn has_entries(response: &Response) -> bool {
    matches!(response, Response::Replies(all) if !all[0].is_error() && format!("{all:?}").contains("changes"))
}

impl Cluster {
    /// Commits a transaction with one part for each of the first shards.
    fn commit(&mut self, number: u64, parts: Vec<Vec<Command>>) {
        let (attempt, shards) = (attempt(number, 1), parts.len());
        for (talk, commands) in self.shards.iter_mut().zip(parts) {
            let vote = talk.ask(first_phase(prepare_of(attempt, commands, &[])));
            assert!(matches!(vote, Response::Vote(Vote::Yes(_))), "{vote:?}");
        }
        for talk in &mut self.shards[..shards] {
            assert_eq!(talk.ask(finish(attempt, true)), Response::Done);
        }
    }

    fn commit_everywhere(&mut self, number: u64, database: u16, text: &str) {
        self.commit(
            number,
            vec![commands_in(database, text); usize::from(FIRST_SHARDS)],
        );
    }

    /// The changes of all entries but marks.
    fn changes(&mut self) -> Vec<String> {
        let entries = self.entries().into_iter();
        let changes = entries.map(|it| it.fields["changes"].clone());
        changes.filter(|it| it != "[]").collect()
    }

    /// Asserts that a consumer of all entries has the cluster's keys. Returns what the entries were.
    fn assert_rebuilt(&mut self) -> Vec<Taken> {
        let mut consumer = Consumer::new(&Content::new());
        let taken = self.entries().iter().map(|it| consumer.take(it)).collect();
        assert!(
            consumer.content() == self.content(),
            "the consumer has other keys"
        );
        taken
    }
}

#[test]
fn a_feed_has_only_the_keys_of_its_prefixes_and_its_database() {
    let mut feed = of_all_keys();
    (feed.filter.prefixes, feed.filter.database) = (vec!["a:".into(), "b:".into()], Some(1));
    let (mut cluster, mut merging) = Cluster::with(feed);
    cluster.at(0).run("SET a:0 other-database");
    cluster.at(0).ask(running(commands_in(1, "SET c:0 other-prefix")));
    cluster.commit(
        1,
        vec![
            commands_in(1, "SET a:1 x; SET c:1 x"),
            commands_in(1, "SET b:1 y"),
        ],
    );
    cluster.commit(2, vec![commands_in(1, "SET c:2 x"), commands_in(0, "SET b:2 y")]);
    cluster.commit_everywhere(3, 0, "FLUSHDB");
    cluster.commit_everywhere(4, 0, "SWAPDB 2 3");
    cluster.commit_everywhere(5, 1, "FLUSHDB");
    merging.catch_up(&mut cluster);
    let expected = [
        r#"[{"db":1,"op":"SET","key":"a:1","args":["x"]},{"db":1,"op":"SET","key":"b:1","args":["y"]}]"#,
        r#"[{"db":1,"op":"FLUSHDB","args":[]}]"#,
    ];
    assert_eq!(cluster.changes(), expected);
    // The keys that a swap brings into the database were never in the feed.
    cluster.commit_everywhere(6, 0, "SWAPDB 1 2");
    merging.survey(&mut cluster);
    merging.survey(&mut cluster);
    assert!(merging.append(&mut cluster));
    let why = error(&cluster.home().run("XREAD STREAMS feed $"));
    assert!(why.starts_with("FEEDENDED") && why.contains("SWAPDB"), "{why}");
}

#[test]
fn each_command_of_a_pipeline_is_an_entry_with_its_effect() {
    let (mut cluster, mut merging) = Cluster::with(of_all_keys());
    let mut commands = commands_of("INCR n; SET n 1; PEXPIRE n 5");
    commands.push(set("binary", &b"\xff\x00"[..]));
    cluster.at(0).ask(Request::anonymous(Body::Run {
        commands,
        terms: Terms::default(),
        mode: Mode::Each,
    }));
    cluster.pass(10);
    cluster.at(0).ask(sweep());
    merging.catch_up(&mut cluster);
    let expected = [
        r#"[{"db":0,"op":"SET","key":"n","args":["1"]}]"#,
        r#"[{"db":0,"op":"PEXPIREAT","key":"n","args":["1005"]}]"#,
        r#"[{"db":0,"op":"SET","key":"binary","args":[{"base64":"/wA="}]}]"#,
        r#"[{"db":0,"op":"DEL","key":"n","args":[],"cause":"expired"}]"#,
    ];
    assert_eq!(cluster.changes(), expected);
}

#[test]
fn an_oversized_transaction_has_numbered_parts_although_mergers_crash() {
    let (mut cluster, mut merging) = Cluster::with(of_all_keys());
    // Characters of three bytes, so that parts can't end just anywhere.
    let long = Bytes::from("€".repeat(FEED_ENTRY_BYTES / 2));
    cluster.commit(1, vec![vec![set("a", long.clone())], vec![set("b", long)]]);
    merging.survey(&mut cluster);
    merging.survey(&mut cluster);
    assert!(merging.append(&mut cluster));
    assert!(cluster.description().feed.progress.partial.is_some());
    cluster.at(2).run("SET meanwhile 1");
    merging = Merging::default();
    merging.catch_up(&mut cluster);
    let taken = cluster.assert_rebuilt();
    let kind = |taken: &Taken| match taken {
        Taken::Mark => "mark".into(),
        Taken::Part => "part".into(),
        Taken::Transaction(changes) => changes.len().to_string(),
    };
    let kinds: Vec<String> = taken.iter().map(kind).collect();
    assert_eq!(kinds, ["mark", "part", "part", "part", "2", "1", "mark"]);
    assert!(cluster.changes().iter().all(|it| it.len() <= FEED_ENTRY_BYTES));
}

#[test]
fn a_reader_behind_the_retention_gets_an_error() {
    let by_age = Feed {
        max_age_ms: 100,
        ..of_all_keys()
    };
    let by_bytes = Feed {
        max_bytes: 500,
        ..of_all_keys()
    };
    for feed in [by_age, by_bytes] {
        let (mut cluster, mut merging) = Cluster::with(feed);
        let first = cluster.description().last;
        cluster.home().run(&format!(
            "XGROUP CREATE feed idle {first}; XGROUP CREATE feed slow {first}"
        ));
        cluster.at(0).run(&format!("SET old {}", "x".repeat(300)));
        merging.catch_up(&mut cluster);
        assert!(has_entries(
            &cluster.home().run("XREADGROUP GROUP slow c STREAMS feed >")
        ));
        let old = cluster
            .entries()
            .into_iter()
            .find(|it| it.id > first)
            .expect("an entry")
            .id;
        cluster.pass(101);
        cluster.at(0).run(&format!("SET new {}", "x".repeat(300)));
        merging.catch_up(&mut cluster);
        let trimmed = cluster.description().feed.trimmed;
        assert!(trimmed >= old && cluster.changes().len() == 1);
        let home = cluster.home();
        let (_, stream) = home.state().feeds().next().expect("the feed");
        assert!(stream.oldest_unprocessed().is_some_and(|id| id <= trimmed));
        let behind = format!("XREAD STREAMS feed {first}");
        for text in [
            &behind,
            "XREADGROUP GROUP idle c STREAMS feed >",
            "XREADGROUP GROUP slow c STREAMS feed >",
            "XREADGROUP GROUP slow c STREAMS feed 0",
            "XAUTOCLAIM feed slow other 0 0",
        ] {
            assert!(error(&home.run(text)).starts_with("FEEDGAP"), "{text}");
        }
        assert!(has_entries(&home.run(&format!("XREAD STREAMS feed {trimmed}"))));
        home.run(&format!(
            "XGROUP SETID feed idle {trimmed}; XACK feed slow {old} {trimmed}"
        ));
        assert!(has_entries(&home.run("XREADGROUP GROUP idle c STREAMS feed >")));
        assert!(has_entries(&home.run("XREADGROUP GROUP slow c STREAMS feed >")));
    }
}

#[test]
fn a_reader_from_before_the_feed_gets_an_error() {
    let (mut cluster, _) = Cluster::with(of_all_keys());
    let begun = cluster.description().last.ms;
    let earlier = cluster.home().run(&format!("XREAD STREAMS feed {}-7", begun - 1));
    assert!(error(&earlier).starts_with("FEEDGAP"));
    assert!(has_entries(&cluster.home().run("XREAD STREAMS feed 0")));
}

#[test]
fn retention_drops_all_parts_of_a_transaction() {
    let (mut cluster, mut merging) = Cluster::with(Feed {
        max_bytes: 5 * FEED_ENTRY_BYTES as u64,
        ..of_all_keys()
    });
    for key in ["a", "b"] {
        cluster
            .at(0)
            .ask(running(vec![set(key, vec![0; 2 * FEED_ENTRY_BYTES])]));
        merging.catch_up(&mut cluster);
    }
    let mut parts = cluster.entries().into_iter();
    let first = parts.find(|it| it.fields.contains_key("part")).expect("a part");
    // Base64 keeps the zeros of one value within three parts.
    assert_eq!([&first.fields["part"], &first.fields["parts"]], ["1", "3"]);
}

#[test]
fn a_feed_whose_queue_overflows_ends_without_half_a_transaction() {
    const VALUE_BYTES: usize = 4 << 20;
    let (mut cluster, mut merging) = Cluster::with(of_all_keys());
    let first = cluster.description().last;
    cluster.at(0).run("SET whole 1");
    let attempt = attempt(1, 1);
    cluster.at(0).ask(first_phase(prepare(attempt, "SET read 1")));
    cluster.at(1).ask(first_phase(prepare(attempt, "SET lost 1")));
    cluster.at(0).ask(finish(attempt, true));
    merging.survey(&mut cluster);
    cluster.at(1).ask(finish(attempt, true));
    let values = [b'a', b'b'].map(|byte| Bytes::from(vec![byte; VALUE_BYTES]));
    for value in values.iter().cycle().take(CAPTURED_BYTES_MAX.get() / VALUE_BYTES) {
        assert_eq!(
            cluster.at(1).ask(running(vec![set("large", value.clone())])),
            ok()
        );
    }
    // Only the pieces after the overflow are left.
    let backlog = cluster.at(1).state().keyspace().queues.backlog(ID);
    assert!(backlog.is_none_or(|(_, bytes)| bytes < VALUE_BYTES));
    assert!(merging.merger().wants_records());
    merging.survey(&mut cluster);
    assert!(
        !merging.merger().wants_records(),
        "it would be sent the same page again and again until its end is stored"
    );
    assert!(merging.append(&mut cluster));
    let entries = cluster.entries();
    let changes: Vec<_> = entries.iter().map(|it| &it.fields["changes"]).collect();
    assert_eq!(
        changes,
        ["[]", r#"[{"db":0,"op":"SET","key":"whole","args":["1"]}]"#]
    );
    let home = cluster.home();
    home.run(&format!("XGROUP CREATE feed g {first}"));
    assert!(has_entries(&home.run(&format!("XREAD STREAMS feed {first}"))));
    assert!(has_entries(&home.run("XREADGROUP GROUP g c STREAMS feed >")));
    let at_end = format!("XREAD STREAMS feed {}", entries[1].id);
    for text in [&at_end, "XREADGROUP GROUP g c STREAMS feed >"] {
        assert!(error(&home.run(text)).starts_with("FEEDENDED"), "{text}");
    }
}

#[test]
fn a_reader_of_only_new_entries_learns_that_the_feed_has_ended() {
    let (mut cluster, mut merging) = Cluster::with(of_all_keys());
    merging.merger().end("of a test".into());
    assert!(merging.append(&mut cluster));
    assert!(error(&cluster.home().run("XREAD STREAMS feed $")).starts_with("FEEDENDED"));
}

#[test]
fn clients_cannot_change_the_entries_of_a_feed() {
    let (mut cluster, _) = Cluster::with(of_all_keys());
    let before = cluster.entries();
    let (id, home) = (before[0].id, cluster.home());
    home.run("XGROUP CREATE feed g 0; XREADGROUP GROUP g c STREAMS feed >");
    for text in [
        "XADD feed * f v",
        "XADD feed NOMKSTREAM MAXLEN 0 * f v",
        "XTRIM feed MAXLEN 0",
        "XDELAY feed AFTER 0 f v",
        "XSETID feed 99999-0",
        &format!("XDEL feed {id}"),
        &format!("XDELEX feed IDS 1 {id}"),
        &format!("XACKDEL feed g IDS 1 {id}"),
    ] {
        assert!(error(&home.run(text)).contains("cannot change a feed"), "{text}");
    }
    assert_eq!(home.run("XPROMOTE feed"), int(0));
    assert_eq!(cluster.entries(), before);
}

#[test]
fn dead_letters_stay_out_of_a_feed() {
    let (mut cluster, _) = Cluster::with(of_all_keys());
    let before = cluster.entries();
    let home = cluster.home();
    home.run("XADD q 1 f v; XGROUP CREATE q g 0; XDEADLETTER q g TO feed MAXDELIVERIES 1");
    home.run("XREADGROUP GROUP g ann STREAMS q >; XCLAIM q g bob 0 1");
    let (_, chore) = home.state().chores(home.now).next().expect("a dead letter");
    let response = home.ask(Request::anonymous(Body::Run {
        commands: home.state().commands_for(&chore, 0).expect("something to do"),
        terms: Terms::default(),
        mode: Mode::Strict,
    }));
    assert!(matches!(response, Response::Failed(_)), "{response:?}");
    assert_eq!(home.state().chores(home.now).count(), 1, "the letter is kept");
    assert_eq!(cluster.entries(), before);
}

#[test]
fn a_copy_of_a_feed_is_an_ordinary_stream() {
    let (mut cluster, _) = Cluster::with(of_all_keys());
    let home = cluster.home();
    assert_eq!(home.run("COPY feed copy"), int(1));
    assert_eq!(home.run("XTRIM copy MAXLEN 0"), int(1));
    assert!(home.state().keyspace().is_feed(&KEY));
}

#[test]
fn a_feed_survives_flushes_swaps_and_eviction() {
    let (mut cluster, mut merging) = Cluster::with(of_all_keys());
    let namesake = || running(commands_in(1, "SET feed namesake"));
    for (number, text) in (1..).zip(["FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "SWAPDB 0 1; FLUSHDB"]) {
        cluster.home().ask(namesake());
        cluster.at(0).run("SET a 1");
        cluster.commit_everywhere(number, 0, text);
        merging.catch_up(&mut cluster);
        cluster.assert_rebuilt();
    }
    let home = cluster.home();
    home.ask(Request::anonymous(Body::Evict(vec![(KEY, home.version("feed"))])));
    assert!(home.state().keyspace().is_feed(&KEY));
}

#[test]
fn a_consumer_has_reserved_keys_once_after_flushes_and_swaps() {
    let (mut cluster, mut merging) = Cluster::with(of_all_keys());
    let owner = cluster.owner(&Bytes::from("{quorate}:k"));
    for (number, text) in (1..).zip(["FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "SWAPDB 0 1; FLUSHDB"]) {
        for database in 0..2 {
            cluster.at(owner).ask(running(commands_in(
                database,
                &format!("RPUSH {{quorate}}:k {database}"),
            )));
        }
        cluster.commit_everywhere(number, 0, text);
        merging.catch_up(&mut cluster);
        cluster.assert_rebuilt();
    }
    assert_eq!(cluster.at(owner).run("LLEN {quorate}:k"), int(4));
}

/// Such as a Redis replica.
#[test]
fn a_consumer_that_swaps_reserved_keys_is_told_to_move_them_back() {
    let (mut cluster, mut merging) = Cluster::with(of_all_keys());
    cluster.at(cluster.owner(b"{quorate}:k")).run("SET {quorate}:k 1");
    cluster.commit_everywhere(1, 0, "SWAPDB 0 1");
    merging.catch_up(&mut cluster);
    let entries = cluster.entries();
    let swap = entries
        .iter()
        .map(|entry| &entry.fields["changes"])
        .find(|it| it.contains("SWAPDB"));
    let changes: Vec<serde_json::Value> =
        serde_json::from_str(swap.expect("it is in the feed")).expect("JSON");
    let steps: Vec<_> = changes
        .iter()
        .map(|it| format!("{} {}", it["op"].as_str().expect("a name"), it["db"]))
        .collect();
    assert_eq!(steps, ["SWAPDB 0", "DEL 1", "DEL 0", "SET 0"]);
}

#[test]
fn a_transaction_that_writes_a_feed_and_swaps_its_database_makes_no_second_feed() {
    let (mut cluster, mut merging) = Cluster::with(of_all_keys());
    let mut parts = vec![commands_of("SWAPDB 0 1"); usize::from(FIRST_SHARDS)];
    parts[usize::from(cluster.owner(&KEY))] = commands_of("XGROUP CREATE feed g 0; SWAPDB 0 1");
    cluster.commit(1, parts);
    let keyspace = cluster.home().state().keyspace();
    assert!(keyspace.is_feed(&KEY) && keyspace.get(&key_in(1, &KEY)).is_none());
    assert!(has_entries(
        &cluster.home().run("XREADGROUP GROUP g c STREAMS feed >")
    ));
    merging.catch_up(&mut cluster);
    cluster.assert_rebuilt();
}

#[test]
fn a_cut_whose_node_has_died_does_not_stall_the_feed_at_an_idle_shard() {
    let (mut cluster, mut merging) = Cluster::with(of_all_keys());
    let (id, shards, home) = (2, FIRST_SHARDS, cluster.owner(&KEY));
    for shard in 0..shards {
        let slots = SlotSet::all();
        assert!(cluster.slot_step(shard, SlotStep::Close { id, slots }));
    }
    cluster.step(home, FeedStep::Cut { id, shards });
    cluster.pass(CLOSED_MS_MAX + 1);
    assert_eq!(cluster.home().run("SET a 1"), ok());
    // What leaders do from time to time.
    for talk in &mut cluster.shards {
        if talk.state().has_overdue(talk.now) {
            talk.ask(sweep());
        }
        assert!(!talk.state().has_overdue(talk.now));
    }
    merging.catch_up(&mut cluster);
    cluster.assert_rebuilt();
    assert!(!cluster.positions.contains_key(&id), "the cut is incomplete");
}

#[test]
fn a_shard_stops_capturing_for_a_feed_that_is_gone() {
    let (mut cluster, _) = Cluster::with(of_all_keys());
    let home = cluster.owner(&KEY);
    cluster.step(home, FeedStep::Stop(ID));
    let talk = cluster.home();
    let digests = [&talk.machine, &thawed(&talk.machine)].map(|it| it.running_digest().expect("encoded"));
    assert_eq!(
        digests[0], digests[1],
        "a snapshot doesn't start the capture again"
    );
    assert_eq!(cluster.command(FeedCommand::Drop), Some(Reply::Int(1)));
    cluster.home().run("SET a 1");
    assert_eq!(cluster.page(home, 0).end, None);
    assert_eq!(cluster.command(FeedCommand::Describe), Some(Reply::Nil));
}

#[test]
fn the_ids_of_a_feed_for_replicas_are_offsets_in_their_stream() {
    let (mut cluster, mut merging) = Cluster::with(Feed {
        format: Format::Replication,
        ..of_all_keys()
    });
    cluster.commit(1, vec![commands_of("SET a 1"), commands_in(2, "RPUSH b x")]);
    merging.catch_up(&mut cluster);
    cluster.command(FeedCommand::Append(merging.merger().heartbeat()));
    cluster
        .at(0)
        .ask(running(vec![set("long", vec![b'x'; FEED_ENTRY_BYTES])]));
    merging.catch_up(&mut cluster);
    let (entries, mut stream) = (cluster.entries(), String::new());
    for entry in &entries {
        stream += &entry.fields["resp"];
        assert_eq!((entry.id.ms, entry.id.seq), (0, stream.len() as u64));
    }
    let resp = |text: &str| {
        let words: Vec<_> = text
            .split(' ')
            .map(|it| format!("${}\r\n{it}\r\n", it.len()))
            .collect();
        format!("*{}\r\n{}", words.len(), words.concat())
    };
    let expected = format!(
        "PING;MULTI;SELECT 0;SET a 1;SELECT 2;RPUSH b x;EXEC;PING;PING;MULTI;SELECT 0;SET long {};EXEC;PING",
        "x".repeat(FEED_ENTRY_BYTES)
    );
    assert!(
        stream == expected.split(';').map(resp).collect::<String>(),
        "{:?}",
        &stream[..300]
    );
    assert_eq!(entries.len(), 5, "the long transaction has two entries");
}
