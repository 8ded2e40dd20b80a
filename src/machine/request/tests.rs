use super::*;
use crate::commands;
use quorate_base::codec;

#[test]
fn only_commands_that_set_strings_leave_nothing_in_the_state() {
    let parse = |words: &[&'static str]| {
        let args: Vec<Bytes> = words[1..].iter().map(|&word| word.into()).collect();
        let spec = commands::find(words[0].as_bytes()).expect("a command");
        commands::parse(spec, &args).expect("it can be parsed")
    };
    let run = |commands, conditions| {
        Request::anonymous(Body::Run {
            commands,
            conditions,
            mode: Mode::Each,
        })
    };
    let set = || parse(&["set", "a", "b", "ex", "5"]);
    assert!(run(vec![set(), parse(&["setnx", "a", "b"])], Vec::new()).leaves_nothing());
    let push = parse(&["rpush", "a", "b"]);
    assert!(!run(vec![set(), push], Vec::new()).leaves_nothing());
    let whole = Condition::Whole { version: 1 };
    assert!(!run(vec![set()], vec![whole]).leaves_nothing());
    assert!(!Request::anonymous(Body::Sweep).leaves_nothing());
}

#[test]
fn modes_are_encoded_like_the_booleans_in_logs_of_the_first_release() {
    let bytes = |mode: Mode| codec::encode(&mode).expect("it can be encoded");
    assert_eq!(
        bytes(Mode::Each),
        codec::encode(&false).expect("it can be encoded")
    );
    assert_eq!(
        bytes(Mode::Strict),
        codec::encode(&true).expect("it can be encoded")
    );
}
