//! Fuzzes documents and paths. The input has three lines: a document, a path and a value. Each command must leave a canonical document, or
//! the same one if it fails, and a feed's commands must repeat its change.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use quorate::base::Reply;
use quorate::machine::Rules;
use quorate::machine::changes::between;
use quorate::machine::commands::{find, parse};
use quorate::machine::keyspace::{Keyspace, Value};
use quorate::machine::overlay::Overlay;
use quorate::machine::rdb::{dump, load};

/// `P` stands for the path, and `V` for the value.
const FORMS: &str = "GET INDENT V P;RESP P;OBJKEYS P;ARRINDEX P V;SET P V;MERGE P V;DEL P;CLEAR P;TOGGLE P;NUMMULTBY P V;STRAPPEND P V;\
    ARRINSERT P -1 V;ARRPOP P 1;ARRTRIM P 1 -2";

fn run(value: &mut Option<Value>, name: &str, rest: Vec<Bytes>) -> Reply {
    let (keyspace, key) = (Keyspace::default(), Bytes::from("k"));
    let view = &mut Overlay::new(&keyspace, 0, 0);
    if let Some(value) = value.take() {
        view.put(&key, value, None);
    }
    let command = parse(
        find(name.as_bytes()).expect("a command"),
        &[vec![key], rest].concat(),
    );
    let reply = command.expect("it has a key").run(view);
    *value = view.get(b"k").map(|(value, _)| value.to_value());
    reply
}

fn check(before: &Value, name: &str, rest: Vec<Bytes>) {
    let (mut after, mut copy) = (Some(before.clone()), Some(before.clone()));
    let reply = run(&mut after, name, rest);
    assert!(
        !reply.is_error() || after == copy,
        "{name} has changed something: {reply:?}"
    );
    let Some(after) = after.filter(|after| after != before) else {
        return;
    };
    let loaded = load(&dump(after.view()).expect("it is within the limit")).expect("it is valid");
    assert!(
        loaded == after && loaded.hash() == after.hash(),
        "{name} leaves no canonical text"
    );
    between(
        Some((before.view(), None)),
        Some((after.view(), None)),
        Rules::NEWEST,
        &mut |name, rest| drop(run(&mut copy, name, rest)),
    );
    assert!(copy == Some(after), "a feed doesn't repeat {name}");
}

fuzz_target!(|data: &[u8]| {
    let lines: Vec<Bytes> = data
        .split(|byte| *byte == b'\n')
        .map(Bytes::copy_from_slice)
        .collect();
    let [text, path, value] = &lines[..] else { return };
    let mut document = None;
    run(&mut document, "JSON.SET", vec!["$".into(), text.clone()]);
    let Some(document) = document else { return };
    for (name, rest) in FORMS.split(';').filter_map(|form| form.split_once(' ')) {
        let rest = rest.split(' ').map(|word| match word {
            "P" => path.clone(),
            "V" => value.clone(),
            _ => word.into(),
        });
        check(&document, &format!("JSON.{name}"), rest.collect());
    }
});
