//! Records a log with the present version, as `tests/released/log-NAME`. `tests/machine/replay.rs` replays it with later versions.
//!
//! ```console
//! $ cargo run --example record_a_log NAME
//! ```

use std::fs;
use std::process::ExitCode;

use bytes::Bytes;
use quorate_base::codec;
use quorate_machine::{Body, Command, Digest, Machine, Mode, Request, Rules, Terms, commands};
use test_support::script;
use test_support::talk::{Numbered, SHARD, attempt, batch, finish, first_phase, prepare_of, sweep};

fn main() -> ExitCode {
    let names: Vec<String> = std::env::args().skip(1).collect();
    let [name] = names.as_slice() else {
        eprintln!("usage: cargo run --example record_a_log NAME");
        return ExitCode::from(2);
    };
    let path = test_support::repository().join(format!("tests/released/log-{name}"));
    fs::write(&path, codec::encode(&record()).expect("a log is encoded")).expect("the log is written");
    ExitCode::SUCCESS
}

/// Runs all commands, alone and in transactions. Returns each encoded entry, with the digest of the state after it.
fn record() -> Vec<(Bytes, Digest)> {
    let mut machine = Machine::at_start_of_log(SHARD);
    let mut recorded: Vec<(Bytes, Digest)> = Vec::new();
    let mut log = |requests: Vec<Request>| {
        let index = recorded.len() as u64 + 1;
        let batch = batch(index, 1000 + 10 * index, requests);
        let entry = codec::encode(&batch).expect("an entry is encoded");
        drop(machine.apply(index, batch));
        recorded.push((
            entry.into(),
            machine.running_digest().expect("a state has a digest"),
        ));
    };
    log(vec![Request::anonymous(Body::Rules(Rules::NEWEST))]);
    for (seq, some) in (1..).zip(all_commands().chunks(4)) {
        let below = u64::saturating_sub(seq, 8);
        if seq % 4 == 0 {
            log(vec![first_phase(prepare_of(attempt(seq, 0), some.to_vec(), &[]))]);
            log(vec![finish(attempt(seq, 0), seq % 8 == 0), sweep()]);
        } else {
            let run = Body::Run {
                commands: some.to_vec(),
                terms: Terms::default(),
                mode: if seq % 4 == 1 { Mode::Strict } else { Mode::Each },
            };
            log(vec![Request::anonymous(run).numbered(seq, below)]);
        }
    }
    recorded
}

/// The commands of the golden scripts, without those whose replies depend on more than the log.
fn all_commands() -> Vec<Command> {
    let golden = test_support::repository().join("tests/golden");
    let scripts = script::load(&golden).expect("the scripts are read");
    let lines = scripts
        .into_iter()
        .flat_map(|script| script.steps)
        .map(|step| step.args);
    let corrected = [
        "XADD corrected 5-1 a b",
        "XGROUP CREATE corrected g 0",
        "XGROUP SETID corrected g +",
        "XGROUP SETID corrected g -",
    ];
    let corrected = corrected.map(|line| line.split(' ').map(|word| word.as_bytes().to_vec()).collect());
    // A string as Redis 8 dumps it.
    let mut payload = b"\x00\xc0\x07\x0c\x00".to_vec();
    payload.extend(crc64::crc64(0, &payload).to_le_bytes());
    let restore = [&b"RESTORE"[..], b"restored", b"0", &payload].map(<[u8]>::to_vec);
    let parse = |words: Vec<Vec<u8>>| {
        let words: Vec<Bytes> = words.into_iter().map(Bytes::from).collect();
        let (name, args) = words.split_first()?;
        let spec = commands::find(name)?;
        commands::check_arity(spec, args).ok()?;
        (!name.eq_ignore_ascii_case(b"object"))
            .then(|| commands::parse(spec, args).ok())
            .flatten()
    };
    lines
        .chain(corrected)
        .chain([restore.to_vec()])
        .filter_map(parse)
        .collect()
}
