//! Lua scripts over several shards: they are atomic while nodes are killed, every node knows them by their SHA1, and they have limits.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::cluster::bank::{Counts, StopAtEnd, count, keep_busy, under_kills};
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wait::now;
use test_support::wire::{Client, Fate, Reply, TIMEOUT, encode};

const WORKERS: usize = 4;
const ACCOUNTS: usize = 8;
const OPENING: i64 = 100;
/// How long a lock is held at most. On a busy machine an election may take longer.
const LEASE: Duration = Duration::from_secs(2);

/// Moves the amount ARGV[1] from KEYS[1] to KEYS[2] if there is enough, adds the move to a list that isn't among its keys, and
/// releases the lock KEYS[3].
const MOVE: &str = "
    if redis.call('get', KEYS[3]) ~= ARGV[2] then return redis.error_reply('LOST the lock') end
    local amount = tonumber(ARGV[1])
    local moved = tonumber(redis.call('get', KEYS[1])) >= amount
    if moved then
        redis.call('decrby', KEYS[1], amount)
        redis.call('incrby', KEYS[2], amount)
        redis.call('rpush', 'moves:' .. (amount % 3), cjson.encode({KEYS[1], KEYS[2], amount}))
    end
    redis.call('del', KEYS[3])
    return moved and 1 or 0";
const TOTAL: &str = "
    local total = 0
    for _, key in ipairs(KEYS) do total = total + redis.call('get', key) end
    return {total, redis.call('llen', 'moves:0') + redis.call('llen', 'moves:1') + redis.call('llen', 'moves:2')}";

fn account(n: usize) -> String {
    format!("account:{n}")
}

/// The sum of all accounts and the number of noted moves, at one moment.
fn total(client: &mut Client) -> io::Result<Reply> {
    let accounts: Vec<String> = (0..ACCOUNTS).map(account).collect();
    let count = accounts.len().to_string();
    let mut request = vec!["EVAL_RO", TOTAL, &count];
    request.extend(accounts.iter().map(String::as_str));
    client.call(&request)
}

/// Takes one of two locks, and makes a move if the lock is still held. Nobody else can take it during the lease.
fn work(client: &mut Client, worker: usize, turn: &mut u64, counts: &Counts) -> io::Result<()> {
    *turn = turn
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(worker as u64 * 2 + 1);
    let pick = |shift: u32| usize::try_from(*turn >> shift).unwrap_or(0) % ACCOUNTS;
    let (from, to) = (
        account(pick(33)),
        account((pick(33) + 1 + pick(41) % (ACCOUNTS - 1)) % ACCOUNTS),
    );
    let lock = format!("lock:{}", *turn >> 60 & 1);
    let token = format!("{worker}:{turn}");
    let (asked, lease) = (now(), LEASE.as_millis().to_string());
    let taken = client.call(&["SET", &lock, &token, "NX", "PX", &lease])?;
    if !taken.is_ok() {
        if let Reply::Error(_) = taken {
            count(&counts.refused);
        }
        return Ok(());
    }
    let amount = (*turn >> 20 & 15).to_string();
    let reply = client.call(&["EVAL", MOVE, "3", &from, &to, &lock, &amount, &token]);
    if matches!(&reply, Ok(Reply::Error(why)) if why.starts_with("LOST ")) {
        let held = asked.elapsed();
        assert!(held >= LEASE, "the lock was lost after {held:?}");
        count(&counts.refused);
        return Ok(());
    }
    let lost = reply.as_ref().err().map(|e| io::Error::from(e.kind()));
    match Fate::of(reply) {
        Fate::Done(Reply::Int(1)) => count(&counts.transfers),
        Fate::Done(_) => 0,
        Fate::Conflict => count(&counts.conflicts),
        Fate::Refused(_) => count(&counts.refused),
        Fate::Open(_) | Fate::Lost(_) => count(&counts.unknown),
    };
    lost.map_or(Ok(()), Err)
}

#[test]
fn scripts_over_shards_are_atomic_while_nodes_are_killed() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    for n in 0..ACCOUNTS {
        let opened = nodes.client(1).call(&["SET", &account(n), &OPENING.to_string()]);
        assert!(opened.is_ok_and(|reply| reply.is_ok()));
    }
    let counts = Counts::default();
    let sum = i64::try_from(ACCOUNTS).expect("few") * OPENING;
    let worker = |n: usize| {
        let (counts, mut turn) = (&counts, n as u64);
        move |client: &mut Client| work(client, n, &mut turn, counts)
    };
    let watch = |addresses: &[SocketAddr]| {
        keep_busy(addresses, 0, &counts.stop, |client| {
            if let Reply::Array(seen) = total(client)? {
                assert_eq!(seen[0], Reply::Int(sum), "the total has changed");
                count(&counts.reads);
            }
            Ok(())
        });
    };
    let kills = under_kills(&mut nodes, &counts, WORKERS, worker, watch);
    println!(
        "{kills} kills, {:?} moves, {:?} refused, {:?} unknown, {:?} reads",
        counts.transfers, counts.refused, counts.unknown, counts.reads
    );
    let (done, unknown) = (
        counts.transfers.load(Ordering::SeqCst),
        counts.unknown.load(Ordering::SeqCst),
    );
    for node in NODES {
        let mut client = nodes.client(node);
        let seen = eventually("the total can be read", TIMEOUT, || match total(&mut client) {
            Ok(Reply::Array(seen)) => Some(seen),
            _ => None,
        });
        assert_eq!(seen[0], Reply::Int(sum), "at node {node}");
        let moves = seen[1]
            .number()
            .and_then(|moves| u64::try_from(moves).ok())
            .expect("a count");
        assert!(
            (done..=done + unknown).contains(&moves),
            "{moves} moves; {done} were acknowledged, {unknown} are unknown"
        );
    }
}

/// Sends a request, and waits up to a minute for the reply.
fn call(client: &mut Client, request: &[&str]) -> Reply {
    client
        .wait_for(Duration::from_secs(60))
        .expect("a time-out can be set");
    client.call(request).expect("the node is up")
}

fn error(reply: &Reply) -> &str {
    match reply {
        Reply::Error(text) => text,
        other => panic!("no error: {other:?}"),
    }
}

#[test]
fn scripts_have_limits_and_can_be_killed_without_a_trace() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    let endless = "redis.call('set', KEYS[1], 'x') while true do pcall(function() while true do end end) end";
    let mut other = nodes.client(1);
    assert!(call(&mut client, &["CONFIG", "SET", "lua-time-limit", "300"]).is_ok());
    let reply = call(&mut client, &["EVAL", endless, "1", "k"]);
    assert!(error(&reply).contains("300 ms"), "{reply:?}");
    let mut client = nodes.client_for_slow_scripts(1);
    let backtracks = "redis.call('set', KEYS[1], 'x') return ('a'):rep(100000):find('.-.-.-b')";
    for script in [endless, backtracks] {
        client
            .send(&encode(&["EVAL", script, "1", "k"]))
            .expect("the node is up");
        let killed = eventually("a script runs", TIMEOUT, || {
            // The node serves other clients meanwhile.
            other.call(&["SCRIPT", "KILL"]).ok().filter(Reply::is_ok)
        });
        assert!(killed.is_ok());
        let reply = client.receive().expect("an answer");
        assert!(error(&reply).contains("was killed"), "{script}: {reply:?}");
    }
    assert_eq!(
        call(&mut other, &["EXISTS", "k"]),
        Reply::Int(0),
        "a killed script's write remains"
    );
    let hungry = "local t = {} while true do t[#t + 1] = string.rep('x', 1000000) .. #t end";
    let reply = call(&mut client, &["EVAL", hungry, "0"]);
    assert!(error(&reply).contains("not enough memory"), "{reply:?}");
    let writes =
        "local x = string.rep('x', 1000000) for i = 1, 1000 do redis.call('setrange', KEYS[1], 0, x) end";
    let reply = call(&mut client, &["EVAL", writes, "1", "k"]);
    assert!(error(&reply).contains("write and publish"), "{reply:?}");
    let says = "local x = string.rep('x', 1000000) for i = 1, 1000 do redis.call('publish', 'c', x) end";
    let reply = call(&mut client, &["EVAL", says, "0"]);
    assert!(error(&reply).contains("write and publish"), "{reply:?}");
    // Deeply nested values and calls must not crash the node.
    for deep in [
        "local t = {} for i = 1, 100000 do t = {t} end return pcall(cjson.encode, t)",
        "local t = {} for i = 1, 999 do t = {t} end return #cjson.encode(t)",
        "local t = {} for i = 1, 100000 do t = {t} end return t",
        "local t = {} for i = 1, 100000 do t = {t} end return #cmsgpack.pack(t)",
        r"return pcall(cmsgpack.unpack, string.rep('\145', 100000) .. '\1')",
        "return pcall(cjson.decode, string.rep('[', 100000) .. string.rep(']', 100000))",
        "local function f(n) return 1 + f(n) end return pcall(f, 1)",
        "local t = {} for i = 1, 999 do t = {t} end local function f(n) return (string.gsub('a', 'a', function() return n > 0 and f(n - 1) \
         or #cjson.encode(t) end)) end return f(190)",
        "local function f(n) return coroutine.wrap(function() return (string.gsub('a', 'a', function() return f(n + 1) end)) end)() end \
         return pcall(f, 1)",
    ] {
        call(&mut client, &["EVAL", deep, "0"]);
    }
    // Nor do patterns with very many items, which take no stack.
    for (function, item) in [
        ("find", "a*"),
        ("match", "a?"),
        ("gmatch", "a-"),
        ("gfind", "a+"),
        ("gsub", "a?"),
    ] {
        let script = format!(
            "local f = string.{function}(string.rep('a', 1000), string.rep('{item}', 300000), '1') return type(f)"
        );
        let reply = call(&mut client, &["EVAL", &script, "0"]);
        assert!(!matches!(reply, Reply::Error(_)), "{function}: {reply:?}");
    }
    let reply = call(
        &mut client,
        &["EVAL", "return ('a'):find(('a-'):rep(300000))", "0"],
    );
    assert!(
        error(&reply).contains("user_script:1: pattern too complex"),
        "{reply:?}"
    );
    // Whatever these scripts do to their interpreter, the next script finds it intact.
    for script in [
        "local mt = getmetatable('') mt.__index = function() return 1 end",
        "for k in pairs(_G) do rawset(_G, k, nil) end",
        "rawset(string, 'rep', nil)",
        "setmetatable(_G, nil)",
        "table.insert = nil",
        "return loadstring('\\27Lua')",
        "math.randomseed(7)",
    ] {
        call(&mut client, &["EVAL", script, "0"]);
        let fine = "return {('x'):rep(2), type(table.insert), tostring(redis.sha1hex('')):sub(1, 4)}";
        let wanted = ["xx", "function", "da39"].map(|text| Reply::Bulk(text.into()));
        for _ in 0..3 {
            assert_eq!(
                call(&mut client, &["EVAL", fine, "0"]),
                Reply::Array(wanted.to_vec()),
                "after {script}"
            );
        }
    }
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn scripts_use_any_number_of_elements_and_of_keys_that_they_find() {
    const MANY: u16 = 20_000;
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client_for_slow_scripts(1);
    let count = MANY.to_string();
    let fill = "for i = 1, ARGV[1] do redis.call('rpush', KEYS[1], 'found:' .. i) redis.call('set', 'found:' .. i, i) end";
    let reply = call(&mut client, &["EVAL", fill, "1", "tag", &count]);
    assert_eq!(reply, Reply::Nil);
    let reads = "local all = redis.call('lrange', KEYS[1], 0, -1) return #cjson.decode(cjson.encode(all)) + #cmsgpack.unpack(cmsgpack.pack(all))";
    let reply = call(&mut client, &["EVAL", reads, "1", "tag"]);
    assert_eq!(reply, Reply::Int(2 * i64::from(MANY)));
    let args: Vec<String> = (0..MANY).map(|n| n.to_string()).collect();
    let mut request = vec!["EVAL", "return #ARGV", "0"];
    request.extend(args.iter().map(String::as_str));
    assert_eq!(call(&mut client, &request), Reply::Int(i64::from(MANY)));
    let delete = "local n = 0 for _, key in ipairs(redis.call('lrange', 'tag', 0, -1)) do n = n + redis.call('del', key) end return n";
    assert_eq!(
        call(&mut client, &["EVAL", delete, "0"]),
        Reply::Int(i64::from(MANY))
    );
    assert_eq!(call(&mut client, &["DBSIZE"]), Reply::Int(1));
    // Each key names the next one, so they can only be read one after another.
    let chain =
        "for i = 1, 5000 do redis.call('set', 'chain:' .. i, i < 5000 and 'chain:' .. i + 1 or 'end') end";
    call(&mut client, &["EVAL", chain, "0"]);
    let follow = "local key, n = 'chain:1', 0 while key ~= 'end' do key = redis.call('get', key) n = n + 1 end return n";
    assert_eq!(
        call(&mut nodes.client(2), &["EVAL", follow, "0"]),
        Reply::Int(5000)
    );
}

#[test]
fn scripts_see_the_whole_key_space_with_their_own_writes() {
    let nodes = Nodes::start(|text| text);
    let (mut client, mut subscriber) = (nodes.client(1), nodes.client(2));
    let keys: Vec<String> = (0..30).map(|n| format!("k:{n}")).collect();
    for key in &keys {
        assert!(call(&mut client, &["SET", key, "1"]).is_ok());
    }
    let all = "
        redis.call('set', 'new', 1) redis.call('del', 'k:0')
        local found, cursor = 0, '0'
        repeat
            local page = redis.call('scan', cursor, 'MATCH', 'k:*')
            cursor, found = page[1], found + #page[2]
        until cursor == '0'
        return {redis.call('dbsize'), #redis.call('keys', 'k:*'), found, redis.call('exists', redis.call('randomkey'))}";
    let numbers = |numbers: &[i64]| Reply::Array(numbers.iter().map(|&n| Reply::Int(n)).collect());
    assert_eq!(call(&mut client, &["EVAL", all, "0"]), numbers(&[30, 29, 29, 1]));
    let flush = "redis.call('flushall') redis.call('set', 'last', 1) return redis.call('dbsize')";
    assert_eq!(call(&mut client, &["EVAL", flush, "0"]), Reply::Int(1));
    assert_eq!(
        call(&mut subscriber, &["KEYS", "*"]),
        Reply::Array(vec![Reply::Bulk("last".into())])
    );
    let together: [&[&str]; 5] = [
        &["MULTI"],
        &["FLUSHALL"],
        &["EVAL", "return redis.call('incr', KEYS[1])", "1", "last"],
        &["DBSIZE"],
        &["RENAME", "last", "other"],
    ];
    for request in together {
        assert!(
            !matches!(call(&mut client, request), Reply::Error(_)),
            "{request:?}"
        );
    }
    let ok = || Reply::Simple("OK".into());
    let expected = vec![ok(), Reply::Int(1), Reply::Int(1), ok()];
    assert_eq!(call(&mut client, &["EXEC"]), Reply::Array(expected));
    call(&mut subscriber, &["SUBSCRIBE", "c"]);
    let tell = "return redis.call('publish', 'c', 'm')";
    assert_eq!(
        call(&mut client, &["EVAL", tell, "0"]),
        Reply::Int(1),
        "one subscriber, at another node"
    );
}

#[test]
fn every_node_knows_a_loaded_script_after_the_loading_node_has_died() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let name = call(&mut nodes.client(1), &["SCRIPT", "LOAD", "return ARGV[1]"])
        .text()
        .expect("a name");
    // This script was never loaded, but node 2 has run it.
    let seen = call(&mut nodes.client(2), &["EVAL", "return 'seen'", "0"]);
    assert_eq!(seen, Reply::Bulk("seen".into()));
    let seen_name = "62e31ee14b2b4a8f0734968e384e01092c74c697";
    nodes.kill(1);
    for node in [2, 3] {
        let mut client = nodes.client(node);
        assert_eq!(
            call(&mut client, &["EVALSHA", &name, "0", "x"]),
            Reply::Bulk("x".into())
        );
        let by_name = call(&mut client, &["SCRIPT", "EXISTS", &name, seen_name]);
        assert!(by_name == Reply::Array(vec![Reply::Int(1); 2]), "{by_name:?}");
    }
    nodes.start_node(1);
    nodes.wait_ready(1);
    assert_eq!(
        call(&mut nodes.client(1), &["EVALSHA", &name, "0", "y"]),
        Reply::Bulk("y".into()),
        "a restarted node asks the others"
    );
    assert!(call(&mut nodes.client(3), &["SCRIPT", "FLUSH"]).is_ok());
    for node in NODES {
        let reply = call(&mut nodes.client(node), &["EVALSHA", &name, "0", "z"]);
        assert!(error(&reply).starts_with("NOSCRIPT"), "{reply:?}");
    }
}

/// If a script's new values are larger, its commands are committed in their place.
const LARGE: usize = 4 << 10;

#[test]
fn replicas_store_the_large_values_that_the_script_has_seen() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    // SORT's weights are on all shards, and the script names none of them.
    let elements: Vec<String> = (0..120).map(|n| format!("{n:0>60}")).collect();
    assert!(elements.concat().len() > LARGE);
    let mut push = vec!["RPUSH", "{x}list"];
    push.extend(elements.iter().map(String::as_str));
    assert!(call(&mut client, &push).number().is_some());
    for (n, element) in elements.iter().enumerate() {
        let weight = (n * 47 % elements.len()).to_string();
        assert!(call(&mut client, &["SET", &format!("w_{element}"), &weight]).is_ok());
    }
    let sort = "return redis.call('sort', KEYS[1], 'by', 'w_*', 'store', KEYS[2])";
    let sorted = call(&mut client, &["EVAL", sort, "2", "{x}list", "{x}sorted"]);
    assert_eq!(sorted.number(), Some(120), "{sorted:?}");
    let mut wanted: Vec<(usize, Reply)> = elements
        .iter()
        .enumerate()
        .map(|(n, element)| (n * 47 % elements.len(), Reply::Bulk(element.clone().into())))
        .collect();
    wanted.sort_by_key(|(weight, _)| *weight);
    let wanted = wanted.into_iter().map(|(_, element)| element).collect();
    let got = call(&mut nodes.client(2), &["LRANGE", "{x}sorted", "0", "-1"]);
    assert_eq!(got, Reply::Array(wanted), "sorted by weights on other shards");
    // Random members, ids and expiry times: the committed commands must give what the script has seen.
    let draws = "
        for n = 1, 300 do redis.call('sadd', KEYS[1], n .. string.rep('m', 40)) end
        local id = redis.call('xadd', KEYS[2], '*', 'f', string.rep('v', 5000))
        redis.call('set', KEYS[3], string.rep('s', 5000), 'px', 100000)
        return {id, unpack(redis.call('spop', KEYS[1], 20))}";
    let drawn = call(&mut client, &["EVAL", draws, "3", "set", "stream", "string"]);
    let Reply::Array(drawn) = drawn else {
        panic!("{drawn:?}")
    };
    let drawn: Vec<String> = drawn.iter().filter_map(Reply::text).collect();
    assert_eq!(drawn.len(), 21);
    for node in NODES {
        let mut client = nodes.client(node);
        let mut ask = vec!["SMISMEMBER", "set"];
        ask.extend(drawn[1..].iter().map(String::as_str));
        assert_eq!(call(&mut client, &ask), Reply::Array(vec![Reply::Int(0); 20]));
        assert_eq!(call(&mut client, &["SCARD", "set"]).number(), Some(280));
        let entry = call(&mut client, &["XRANGE", "stream", &drawn[0], &drawn[0]]);
        assert!(
            matches!(&entry, Reply::Array(entries) if entries.len() == 1),
            "{entry:?}"
        );
        assert_eq!(call(&mut client, &["STRLEN", "string"]).number(), Some(5000));
    }
    crate::cluster::digests::assert_equal(&nodes);
}

/// The runs of the script take different times, so some end after the time that was chosen for their commit.
#[test]
fn a_script_sees_expiring_fields_as_they_are_at_its_time() {
    const FIELDS: i64 = 4000;
    const NOW: &str =
        "local time = redis.call('time') local now = time[1] * 1000 + math.floor(time[2] / 1000)";
    let nodes = Nodes::start(|text| text.replace("# debug_commands = false", "debug_commands = true"));
    let mut client = nodes.client(1);
    // Otherwise most late commits fail anyway, because a sweep has had a later time.
    assert!(call(&mut client, &["DEBUG", "SET-ACTIVE-EXPIRE", "0"]).is_ok());
    let fill = format!(
        "{NOW} for n = 1, {FIELDS} do redis.call('hsetex', 'h', 'pxat', now + 200 + n, 'fields', 1, n, 1) end return now + 200"
    );
    let first = call(&mut client, &["EVAL", &fill, "1", "h"])
        .number()
        .expect("a time");
    let count = format!(
        "local left = redis.call('hlen', 'h') for _ = 1, left % 2 == 0 and 1e6 or 8e6 do end {NOW} redis.call('incr', 'runs') return {{left, now}}"
    );
    let (mut other, stop) = (nodes.client(1), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stopping = StopAtEnd(&stop);
        // The time of a node's scripts advances when one begins.
        scope.spawn(|| {
            while !stop.load(Ordering::SeqCst) {
                call(&mut other, &["EVAL", "return 1", "0"]);
            }
        });
        let mut left = FIELDS;
        while left > 0 {
            let reply = call(&mut client, &["EVAL", &count, "2", "h", "runs"]);
            let Reply::Array(seen) = &reply else {
                panic!("{reply:?}")
            };
            let [fields, now] = [0, 1].map(|at| seen[at].number().expect("a number"));
            assert_eq!(fields, (FIELDS - (now - first)).clamp(0, FIELDS));
            left = fields;
        }
    });
}
