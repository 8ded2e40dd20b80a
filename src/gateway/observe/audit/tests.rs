use super::*;
use crate::catalogue::facts;
use quorate_machine::commands::Category;

/// `_` stands for a space within an argument.
fn entry(text: &str) -> Option<Entry> {
    let request: Vec<Bytes> = text
        .split([' ', '|'])
        .map(|word| word.replace('_', " ").into())
        .collect();
    Audit::default().entry(&Login::default(), "127.0.0.1:1", 0, &request)
}

#[test]
fn all_of_the_admin_category_is_logged_unless_it_is_known_to_change_nothing() {
    // Without arguments these only read, concern their own connection, or are always refused.
    let quiet = "acl|dryrun acl|getuser acl|list acl|log acl|users bgrewriteaof client|list client|no-evict cluster config|get \
        feed|list lastsave latency|doctor latency|graph latency|histogram latency|history latency|latest module quorate|hotkeys \
        quorate|bigkeys quorate|clients \
        quorate|replicas quorate|settings quorate|shards quorate|slowlog quorate|upgrade replconf role sentinel slowlog|get slowlog|len";
    let others = "flushall flushdb swapdb function function|delete function|flush function|kill function|load function|restore \
        script|flush script|kill";
    for fact in facts::all()
        .iter()
        .filter(|fact| fact.own.is_some() || fact.data.is_some())
    {
        let expected = if fact.is_in(Category::Admin as usize) {
            !quiet.split(' ').any(|name| fact.name.starts_with(name))
        } else {
            others.split(' ').any(|name| fact.name == name)
        };
        assert_eq!(entry(fact.name).is_some(), expected, "{}", fact.name);
    }
    for text in [
        "ACL LOG RESET",
        "QUORATE REPLICAS SET 3",
        "QUORATE SETTINGS RESET hz",
        "QUORATE SHARDS STOP",
        "QUORATE UPGRADE FINALIZE",
    ] {
        assert!(entry(text).is_some(), "{text}");
    }
    assert!(entry("ACL LOG 5").is_none() && entry("QUORATE SHARDS OF k").is_none());
}

#[test]
fn secrets_are_hidden_also_if_they_are_mistyped_or_quoted_by_an_error() {
    for (text, shown) in [
        (
            "ACL SETUSER ann on >pw <pw #pw !pw ~a:* +get",
            "ACL SETUSER ann on >? <? #? !? ~a:* +get",
        ),
        (
            "ACL SETUSER ann pw (+get_>pw) (+get_~a) (~b +set)",
            "ACL SETUSER ann ? ? (+get ~a) (~b +set)",
        ),
        ("ACL SETUSER >pw", "ACL SETUSER >?"),
        ("ACL SETUSER ann_>pw", "ACL SETUSER ?"),
        ("CONFIG SET requirepass pw hz 5", "CONFIG SET requirepass ? hz 5"),
        ("CONFIG SET requirepass pw pw pw", "CONFIG SET requirepass ? ? ?"),
        ("CONFIG SET requirpass pw", "CONFIG SET requirpass ?"),
        ("CONFIG SET requirepass=pw", "CONFIG SET ?"),
        ("FUNCTION LOAD #!lua_name=a\npw", "FUNCTION LOAD #!lua name=a"),
    ] {
        let entry = entry(text).unwrap();
        assert_eq!(entry.command.replace('"', "").replace("(redacted)", "?"), shown);
        assert_eq!(entry.failure(&Reply::err("ERR 'pw' is wrong")), Some("ERR"));
    }
}

#[test]
fn arguments_are_escaped_and_bounded() {
    let arg = format!(" \n{}", "x".repeat(1000));
    let command = entry(&format!("FLUSHALL{}", arg.repeat(100))).unwrap().command;
    assert!(command.len() < 6000 && !command.contains('\n'), "{command}");
}

#[test]
fn an_entry_waits_for_its_own_reply() {
    let mut pending = Pending::default();
    pending.add(2, entry("FLUSHALL"));
    pending.answer(&[Reply::Nil, Reply::Nil]);
    assert_eq!(pending.0.len(), 1);
    pending.answer(&[Reply::ok()]);
    assert!(pending.0.is_empty());
}

#[tokio::test(start_paused = true)]
async fn omitted_refusals_are_counted_in_the_next_line() {
    let mut allowance = Allowance::default();
    assert_eq!((0..100).filter_map(|_| allowance.take()).count(), 20);
    tokio::time::advance(WINDOW).await;
    assert_eq!([allowance.take(), allowance.take()], [Some(80), Some(0)]);
    AUDITED_REFUSALS_MAX.assert_reached();
}
