//! What Redis 7.0 answers, by its own tests (`tests/unit/acl.tcl`, `acl-v2.tcl`).

use bytes::Bytes;

use super::accounts::{Account, Accounts};
use super::check::Denied;
use super::file;
use super::user::{User, hashed};
use crate::catalogue::facts::CATEGORIES;

pub(super) fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| word.to_owned().into()).collect()
}

/// A new user after `ACL SETUSER` with these rules.
pub(super) fn user(rules: &str) -> User {
    let mut user = User::created();
    user.set_all(&words(rules)).expect(rules);
    user
}

fn refusal(rules: &str) -> String {
    User::created().set_all(&words(rules)).expect_err(rules)
}

/// The rules as `ACL LIST` shows them, joined by spaces.
fn shown(user: &User) -> String {
    let rules = user.rules().0;
    let rules = rules.iter().map(|rule| String::from_utf8_lossy(rule));
    rules.collect::<Vec<_>>().join(" ")
}

/// The rules about commands as `ACL GETUSER` shows them.
fn commands(rules: &str) -> String {
    let rules = user(rules).selectors[0].commands.rules();
    let rules = rules.iter().map(|rule| String::from_utf8_lossy(rule));
    rules.collect::<Vec<_>>().join(" ")
}

fn is_allowed(user: &User, request: &str) -> bool {
    user.check(&words(request)).is_ok()
}

#[test]
fn users_are_shown_as_in_acl_list() {
    assert_eq!(shown(&User::unrestricted()), "on nopass ~* &* +@all");
    assert_eq!(shown(&User::created()), "off resetchannels -@all");
    assert_eq!(
        shown(&user("on nopass resetchannels &foo +@all")),
        "on nopass resetchannels &foo +@all"
    );
    assert_eq!(shown(&user("reset")), "off sanitize-payload resetchannels -@all");
    let hash = hashed(b"passwd4");
    assert_eq!(
        hash,
        "34344e4d60c2b6d639b7bd22e18f2b0b91bc34bf0ac5f9952744435093cfb4e6"
    );
    assert_eq!(
        shown(&user(
            "on >passwd4 %R~foo %W~bar ~baz (-@all +set &c ~a) (~b +get)"
        )),
        "on #34344e4d60c2b6d639b7bd22e18f2b0b91bc34bf0ac5f9952744435093cfb4e6 %R~foo %W~bar ~baz resetchannels -@all \
         (~a resetchannels &c -@all +set) (~b resetchannels -@all +get)"
    );
}

#[test]
fn stored_rules_give_the_same_user() {
    for rules in [
        "on nopass ~* &* +@all",
        "on >a >b ~x* %R~y allchannels +@read -get +config|get -client +client|id",
        "off +@all -@dangerous +select|0 -select +select|1",
        "on (~a +get) (%RW~c +@write &news:*)",
        "on ~a %R~* %W~* ~b",
    ] {
        let before = user(rules);
        assert_eq!(User::of(&before.rules()), before, "{rules}");
    }
}

#[test]
fn commands_are_described_by_the_categories_that_fit_best() {
    for (rules, expected) in [
        ("+@all -client|kill", "+@all -client|kill"),
        ("+memory|doctor", "-@all +memory|doctor"),
        ("+memory|doctor +memory", "-@all +memory"),
        ("+memory +@all +client|id", "+@all"),
        ("+@all -memory|doctor", "+@all -memory|doctor"),
        ("+@all -memory", "+@all -memory"),
        ("+get", "-@all +get"),
        ("+select|0", "-@all +select|0"),
        ("+debug|a +debug|b -debug", "-@all"),
    ] {
        assert_eq!(commands(rules), expected, "{rules}");
    }
    for category in CATEGORIES {
        let (without, only) = (
            format!("reset +@all -@{category}"),
            format!("reset -@all +@{category}"),
        );
        if !without.ends_with("@json") {
            assert_eq!(commands(&without), format!("+@all -@{category}"));
        }
        assert_eq!(commands(&only), format!("-@all +@{category}"));
    }
}

#[test]
fn wrong_rules_have_the_errors_of_redis_and_no_effect() {
    for (rules, why) in [
        ("+nosuch", "'+nosuch': Unknown command or category name in ACL"),
        ("+@nosuch", "'+@nosuch': Unknown command or category name in ACL"),
        (
            "+config|asdf",
            "'+config|asdf': Unknown command or category name in ACL",
        ),
        (
            "-get|key1|key2",
            "'-get|key1|key2': Unknown command or category name in ACL",
        ),
        (
            "+config|get|appendonly",
            "'+config|get|appendonly': Allowing first-arg of a subcommand is not supported",
        ),
        ("nonsense", "'nonsense': Syntax error"),
        ("on )", "')': Syntax error"),
        (
            "#34344e",
            "'#34344e': The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
        ),
        (
            "<never",
            "'<(redacted)': The password you are trying to remove from the user does not exist",
        ),
        ("(this-is-invalid)", "'(this-is-invalid)': Syntax error"),
    ] {
        assert_eq!(
            refusal(rules),
            format!("Error in ACL SETUSER modifier {why}"),
            "{rules}"
        );
    }
    assert!(refusal("~* ~a").contains("Try 'resetkeys' to start with an empty list of patterns"));
    assert!(refusal("(&* &fail)").contains("Try 'resetchannels' to start with an empty list of channels"));
    assert_eq!(
        refusal("on ("),
        "Unmatched parenthesis in acl selector starting at '('."
    );
    let mut changed = user("+get");
    assert!(changed.set_all(&words("+set +nosuch")).is_err());
    assert_eq!(changed, user("+get"));
}

#[test]
fn selectors_may_be_spread_over_arguments() {
    let spread = user("(~key5 +get ) ( ~key6 +get ) ( ~key7 +get) (~key8 +get)");
    let whole = user("(~key5 +get) (~key6 +get) (~key7 +get) (~key8 +get)");
    assert_eq!(spread, whole);
    assert_eq!(user("(~a +get) clearselectors"), user(""));
}

#[test]
fn a_user_logs_in_with_any_of_its_passwords() {
    let accepted = |rules: &str| {
        let user = user(rules);
        ["a", "b", ""].map(|password| user.accepts(password.as_bytes()))
    };
    assert_eq!(accepted("on >a >b"), [true, true, false]);
    assert_eq!(accepted("on >a >b <a"), [false, true, false]);
    assert_eq!(accepted(">a"), [false; 3], "it is off");
    assert_eq!(accepted("on"), [false; 3]);
    assert_eq!(accepted("on >a nopass"), [true; 3]);
    assert_eq!(accepted("on nopass >a"), [true, false, false]);
    assert_eq!(accepted("on nopass resetpass"), [false; 3]);
}

#[test]
fn keys_may_be_for_reading_or_writing() {
    let both = user("on +@all %R~read* %W~write* %RW~rw*");
    for (request, allowed) in [
        ("GET read", true),
        ("GET write", false),
        ("SET read v", false),
        ("SET write v", true),
        ("SET write v GET", false),
        ("SET rw v GET", true),
        ("SET write IFEQ EX 10", true),
        ("SET write v IFEQ guess", false),
        ("SET rw v ifdne guess", true),
        ("DELEX write", true),
        ("DELEX write IFNE guess", false),
        ("LPUSH write 1", true),
        ("COPY read write", true),
        ("COPY write read", false),
        ("BITFIELD read GET u4 0", true),
        ("BITFIELD read SET u4 0 1", false),
        ("BITFIELD write GET u4 0", false),
        ("STRLEN write", true),
        ("TYPE read", true),
        ("TYPE nothing", false),
        ("MEMORY USAGE write", true),
        ("memory|usage nothing", false),
        ("EXISTS read nothing", false),
        ("ZUNIONSTORE write 2 read read2", true),
        ("ZUNIONSTORE write 2 read write", false),
        ("XREAD STREAMS read read2 0 0", true),
        ("XREAD STREAMS read other 0 0", false),
        ("EVAL script 1 read", false),
        ("EVAL script 1 rw", true),
        ("EVAL script 0", true),
        ("WATCH read write", true),
        ("WATCH nothing", false),
        ("GEORADIUS read 1 1 1 km STORE other", false),
        ("GEORADIUS read 1 1 1 km STORE write ASC", true),
        ("GEORADIUS read 1 1 1 km STORE store write", false),
        ("SORT read STORE write", true),
        ("SORT read STORE store STORE write", true),
        ("SORT read STORE write STORE store", false),
        ("XREADGROUP GROUP read streams STREAMS other >", false),
        ("MSET write 1 other 2", false),
        ("KEYS *", true),
        ("PING", true),
    ] {
        assert_eq!(is_allowed(&both, request), allowed, "{request}");
    }
}

#[test]
fn a_request_must_fit_one_selector_alone() {
    let user = user("on (+@write ~write::*) (+@read ~read::*)");
    for (request, allowed) in [
        ("PING", false),
        ("SET write::foo bar", true),
        ("GET read::foo", true),
        ("GET write::foo", false),
        ("SET read::foo bar", false),
        ("COPY read::foo write::foo", false),
    ] {
        assert_eq!(is_allowed(&user, request), allowed, "{request}");
    }
}

#[test]
fn the_refusal_names_the_last_key_that_no_selector_allows() {
    let user = user("on +mget ~key (+mget ~key ~otherkey)");
    let why = |request: &str| user.check(&words(request)).expect_err(request);
    assert_eq!(why("GET key"), Denied::Command("get"));
    assert_eq!(
        why("MGET otherkey someotherkey"),
        Denied::Key("someotherkey".into())
    );
    assert_eq!(
        why("MGET key otherkey someotherkey"),
        Denied::Key("someotherkey".into())
    );
}

#[test]
fn single_subcommands_and_first_arguments_can_be_allowed() {
    let client = user("on +@all -client +client|id +client|setname");
    assert!(is_allowed(&client, "CLIENT ID") && is_allowed(&client, "client SetName x"));
    let denied = client.check(&words("CLIENT KILL TYPE master"));
    assert_eq!(denied, Err(Denied::Command("client|kill")));
    let select = user("on +select|0");
    assert!(is_allowed(&select, "SELECT 0") && !is_allowed(&select, "SELECT 1"));
    let strangers = user("on");
    for request in ["AUTH a b", "HELLO 3", "QUIT", "RESET"] {
        assert!(is_allowed(&strangers, request), "{request}");
    }
}

#[test]
fn channels_are_matched_and_patterns_compared() {
    let user = user("on +@all ~* resetchannels &foo:1 &bar:*");
    for (request, allowed) in [
        ("PUBLISH foo:1 x", true),
        ("PUBLISH bar:2 x", true),
        ("PUBLISH zap:3 x", false),
        ("SPUBLISH zap:3 x", false),
        ("SUBSCRIBE foo:1 bar:2", true),
        ("SUBSCRIBE foo:1 zap:3", false),
        ("PSUBSCRIBE bar:*", true),
        ("PSUBSCRIBE bar:baz", false),
        ("SSUBSCRIBE zap", false),
        ("UNSUBSCRIBE zap", true),
    ] {
        assert_eq!(is_allowed(&user, request), allowed, "{request}");
    }
}

#[test]
fn sort_reads_other_keys_only_for_users_who_may_read_all() {
    for (rules, allowed) in [
        ("(+sort ~mylist)", false),
        ("(+sort ~mylist ~v*)", false),
        ("(+sort ~mylist %W~*)", false),
        ("(+sort ~mylist %R~*)", true),
        ("+sort ~*", true),
    ] {
        let user = user(rules);
        assert!(is_allowed(&user, "SORT mylist BY nosort LIMIT 0 1"), "{rules}");
        assert_eq!(is_allowed(&user, "SORT mylist BY v*"), allowed, "{rules}");
        assert_eq!(is_allowed(&user, "SORT mylist GET v*"), allowed, "{rules}");
    }
    let by = user("+sort ~mylist").check(&words("SORT mylist BY v*"));
    assert_eq!(by, Err(Denied::Sort("BY")));
}

#[test]
fn acl_files_are_read_as_a_whole_or_not_at_all() {
    let text = b"user alice on allcommands allkeys &* >alice\n\r\nuser bob on -@all +@set ~set* (~a +get)\n";
    let users = file::parse(text, "f.acl").expect("it is right");
    let names: Vec<&Bytes> = users.keys().collect();
    assert_eq!(names, ["alice", "bob"]);
    let twice = [
        &text[..],
        b"user alice on nopass\nnonsense\nuser eve +nosuch >secret\nuser x >secret nonsense",
    ]
    .concat();
    let why = file::parse(&twice, "f.acl").expect_err("lines are wrong");
    for part in [
        "Duplicate user 'alice' found on line 4. ",
        "f.acl:5 should start with user keyword",
        "f.acl:6: Error in applying operation '+nosuch': Unknown command",
        "f.acl:7: Syntax error. WARNING: ACL errors detected",
    ] {
        assert!(why.contains(part), "{part}: {why}");
    }
    assert!(!why.contains("secret"), "{why}");
}

#[test]
fn acl_files_are_read_as_servers_and_editors_save_them() {
    let plain = file::parse(b"user ann on >pw ~* +@all (~a +get)\n", "f.acl").expect("it is right");
    for text in [
        "user ann on >pw ~* +@all (~a +get)\r\n",
        "\u{feff}user ann on >pw ~* +@all (~a +get)",
        "# our users\n  #ann\nuser ann on >pw ~* +@all (~a +get)\n",
        "user ann on >pw ~* alldbs +@all (~a alldbs +get)\n",
    ] {
        assert_eq!(
            file::parse(text.as_bytes(), "f.acl").as_ref(),
            Ok(&plain),
            "{text}"
        );
    }
    for rule in ["db=1,2", "resetdbs", "(~a db=1)"] {
        let why =
            file::parse(format!("user ann {rule}").as_bytes(), "f.acl").expect_err("it limits the user");
        assert!(
            why.contains("f.acl:1: A user can't be limited to some databases"),
            "{why}"
        );
    }
}

#[test]
fn a_file_of_the_first_users_is_the_line_of_default() {
    let accounts = Accounts::first();
    let lines: Vec<Bytes> = accounts
        .iter()
        .map(|account: &std::sync::Arc<Account>| account.line())
        .collect();
    assert_eq!(lines, ["user default on nopass ~* &* +@all"]);
    assert_eq!(file::text_of(&accounts), b"user default on nopass ~* &* +@all\n");
    assert!(!accounts.ask_for_login());
}

#[test]
fn dead_letters_go_only_where_their_user_may_write() {
    let limited = user("on +@all ~q %W~dead %R~seen");
    assert!(is_allowed(&limited, "XDEADLETTER q g TO dead MAXDELIVERIES 3"));
    assert!(is_allowed(&limited, "XDEADLETTER q g OFF"));
    assert!(!is_allowed(&limited, "XDEADLETTER q g TO seen MAXDELIVERIES 3"));
    assert!(!is_allowed(&limited, "XDEADLETTER dead g TO q MAXDELIVERIES 3"));
    // The first byte of these payloads is that of a stream.
    assert!(is_allowed(&limited, "RESTORE q 0 \x13\0quorate:delayed"));
    for request in [
        "RESTORE q 0 \x13\0quorate:dead",
        "MRESTORE q 0 x q 0 \x13\0quorate:dead",
    ] {
        assert!(!is_allowed(&limited, request) && is_allowed(&user("on +@all ~*"), request));
    }
}

#[test]
fn stored_rules_forbid_no_category_that_the_release_before_lacks() {
    for rules in ["+@all -@json", "+@all -@read -@write +get +set"] {
        let stored = user(rules).rules();
        assert!(!stored.0.contains(&"-@json".into()), "{stored:?}");
        assert_eq!(User::of(&stored), user(rules));
    }
}

#[test]
fn many_rules_keep_their_order_and_count_once() {
    let many = |prefix: &str| {
        let rules: Vec<String> = (0..2000).rev().map(|n| format!("{prefix}{n:064}")).collect();
        rules.join(" ")
    };
    let [hashes, keys, channels, args] = ["#", "~", "&", "+select|a"].map(many);
    let rules = format!("off {hashes} {keys} resetchannels {channels} -@all {args}");
    let again = ["#", "%R~", "&", "+select|A"].map(many).join(" ");
    assert_eq!(shown(&user(&format!("{rules} {again}"))), rules);
    assert_eq!(
        user(&format!("{hashes} >a >b {} <a >a", many("!"))),
        user(">b >a")
    );
}
