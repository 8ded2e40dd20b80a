//! Rewrites commands that servers send to their replicas, but that no client may send.

use bytes::Bytes;

use super::changes::Change;
use crate::import::rdb::for_restore;
use crate::import::target::command;
use crate::machine::commands::message_id;

type Words = Vec<Bytes>;

/// The commands that have the effect of a change in the cluster.
pub(crate) fn translated(change: &Change) -> Vec<Words> {
    let mut words = change.command.clone();
    if change.is("XADD") {
        return add(&words).unwrap_or_else(|| vec![words]);
    }
    if change.is("XTRIM")
        && let Some(limit) = (4..words.len() - 1).find(|&at| words[at].eq_ignore_ascii_case(b"LIMIT"))
    {
        words.drain(limit..limit + 2);
    }
    if change.is_any(&["RESTORE", "RESTORE-ASKING"]) {
        words[0] = Bytes::from_static(b"RESTORE");
        // What can't be converted is refused by the cluster.
        if let Some(Ok(payload)) = words.get(3).cloned().map(for_restore) {
            words[3] = payload;
        }
    }
    vec![words]
}

/// With `IDMP` or `IDMPAUTO`, `XADD` comes with the entry's id, which clients must leave open. And as in `XTRIM`, trimming that was
/// approximate comes as exact, but still with its `LIMIT`. `None` if the command is malformed.
fn add(words: &[Bytes]) -> Option<Vec<Words>> {
    let (key, mut rest) = (words.get(1)?, &words[2..]);
    let (mut message, mut trimming) = (None, Vec::new());
    loop {
        let is_exactness = |word: &Bytes| word == "=" || word == "~";
        let count = match rest.first()?.to_ascii_uppercase().as_slice() {
            b"IDMP" => 3,
            b"MAXLEN" | b"MINID" => 2 + usize::from(is_exactness(rest.get(1)?)),
            b"IDMPAUTO" | b"LIMIT" => 2,
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => 1,
            _ => break,
        };
        let option = rest.split_off(..count)?;
        match option[0].to_ascii_uppercase().as_slice() {
            b"IDMP" | b"IDMPAUTO" => message = Some((&option[1], option.get(2))),
            // Both have had their effect on what is sent.
            b"NOMKSTREAM" | b"LIMIT" => {}
            _ => trimming.extend_from_slice(option),
        }
    }
    let with_key = |name: &str, rest: &[Bytes]| [&command(&[name.as_bytes(), key])[..], rest].concat();
    let Some((producer, message)) = message else {
        return Some(vec![with_key("XADD", &[&trimming[..], rest].concat())]);
    };
    let (entry, fields) = rest.split_first()?;
    if entry == "*" {
        // The server knew the message, and has added nothing.
        return Some(Vec::new());
    }
    let message = message.cloned().unwrap_or_else(|| message_id(fields));
    let record = with_key("XIDMPRECORD", &[producer.clone(), message, entry.clone()]);
    let mut all = vec![with_key("XADD", rest), record];
    // Trimming comes last, since only an entry that exists can be recorded.
    let is_limit = |word: &Bytes| word.eq_ignore_ascii_case(b"MAXLEN") || word.eq_ignore_ascii_case(b"MINID");
    if let Some(limit) = trimming.iter().position(is_limit) {
        trimming.rotate_left(limit);
        all.push(with_key("XTRIM", &trimming));
    }
    Some(all)
}
