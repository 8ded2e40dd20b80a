//! Random rules and requests. There are few keys and channels, so that rules and requests often concern the same ones.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::acl::meaning::Meaning;
use crate::acl::trial::{Request, words};

const KEYS: &[&str] = &["a1", "a2", "b1", "b2"];
const PATTERNS: &[&str] = &["a*", "b?", "*1", "[ab]2", "a1", "b1"];
const CHANNELS: &[&str] = &["c1", "c2", "d1"];
const CHANNEL_PATTERNS: &[&str] = &["c*", "?1", "d1", "c2"];

/// Commands that rules often name, because the requests below call them.
const CALLED: &[&str] = &[
    "get",
    "set",
    "mget",
    "mset",
    "copy",
    "sort",
    "eval",
    "publish",
    "bitfield",
    "client",
    "client|getname",
    "multi",
    "exec",
    "object|encoding",
    "xreadgroup",
    "select",
    "acl|whoami",
    "watch",
    "ping",
];

/// Rules for all commands, keys or channels.
const WIDE: &[&str] = &[
    "+@all",
    "-@all",
    "allcommands",
    "nocommands",
    "~*",
    "allkeys",
    "resetkeys",
    "%R~*",
    "%W~*",
    "&*",
    "allchannels",
    "resetchannels",
];
const RARE: &[&str] = &[
    "+select|0",
    "+debug|object",
    "clearselectors",
    "off",
    "nopass",
    ">other",
    "resetpass",
];

/// They come last, because a request with a wrong rule has no effect.
const WRONG: &[&str] = &[
    "+nosuch",
    "-@nosuch",
    "nonsense",
    "%X~a",
    "%RR~a",
    "-select|0",
    "+config|nosuch",
    "+config|get|x",
    "+select|",
    "#12",
    "!12",
    "(+nosuch)",
    "(",
    ")",
    "(on)",
];

/// Requests whose replies don't depend on anything but the data. `K` is a key, `C` a channel.
const RUN: &[&str] = &[
    "GET K",
    "SET K 1",
    "SET K v GET",
    "GETSET K w",
    "GETDEL K",
    "GETEX K PERSIST",
    "APPEND K x",
    "STRLEN K",
    "SETRANGE K 1 x",
    "INCR K",
    "DEL K K",
    "UNLINK K",
    "EXISTS K K",
    "TYPE K",
    "TOUCH K",
    "MGET K K",
    "MSET K 1 K 2",
    "MSETNX K 1 K 2",
    "COPY K K REPLACE",
    "RENAME K K",
    "EXPIRE K 1000",
    "PERSIST K",
    "LPUSH K 3 1 2",
    "LPOP K",
    "LLEN K",
    "LRANGE K 0 -1",
    "LMOVE K K LEFT RIGHT",
    "LMPOP 2 K K LEFT",
    "SADD K 1",
    "SCARD K",
    "SMOVE K K 1",
    "SUNIONSTORE K K K",
    "SINTERCARD 2 K K",
    "ZADD K 1 1",
    "ZRANGE K 0 -1",
    "ZUNIONSTORE K 2 K K",
    "ZRANGESTORE K K 0 -1",
    "HSET K f v",
    "HGET K f",
    "BITFIELD K GET u8 0",
    "BITFIELD K SET u8 0 65",
    "BITCOUNT K",
    "BITOP NOT K K",
    "XADD K 5-1 f v",
    "XLEN K",
    "XREAD STREAMS K 9",
    "GEORADIUS K 1 1 1 km STORE K",
    "SORT K",
    "SORT K BY K* GET #",
    "SORT K GET K*",
    "SORT K BY nosort STORE K",
    "SORT_RO K",
    "PUBLISH C x",
    "PING",
    "ECHO x",
    "DBSIZE",
    "SELECT 0",
];
/// The same for requests that scripts can't call, or that get other replies there.
const ALONE: &[&str] = &[
    "EVAL return{KEYS[1]} 1 K",
    "EVAL_RO return{KEYS[1]} 1 K",
    "WATCH K K",
    "UNWATCH",
    "CLIENT GETNAME",
    "ACL WHOAMI",
    "SPUBLISH C x",
];
/// Requests that are only asked about.
const ASKED: &[&str] = &[
    "SUBSCRIBE C C",
    "PSUBSCRIBE c*",
    "PSUBSCRIBE C c*",
    "SSUBSCRIBE C",
    "UNSUBSCRIBE C",
    "PUNSUBSCRIBE c*",
    "KEYS *",
    "SCAN 0",
    "RANDOMKEY",
    "FLUSHALL",
    "SWAPDB 0 1",
    "MOVE K 1",
    "COPY K K DB 1",
    "RESTORE K 0 x",
    "DUMP K",
    "OBJECT ENCODING K",
    "OBJECT HELP",
    "MEMORY USAGE K",
    "MEMORY DOCTOR",
    "XINFO STREAM K",
    "XGROUP CREATE K g $",
    "XREADGROUP GROUP g streams STREAMS K K > >",
    "XREAD COUNT 1 STREAMS K K 0 0",
    "BLPOP K K 0",
    "BLMPOP 0 2 K K LEFT",
    "BZMPOP 0 1 K MIN",
    "PFCOUNT K K",
    "PFMERGE K K",
    "EVALSHA x 2 K K",
    "EVAL x 0",
    "FCALL f 1 K",
    "FCALL_RO f 1 K",
    "FUNCTION LOAD x",
    "FUNCTION STATS",
    "SCRIPT LOAD x",
    "SCRIPT KILL",
    "DEBUG OBJECT K",
    "DEBUG RELOAD",
    "MULTI",
    "EXEC",
    "DISCARD",
    "AUTH x",
    "HELLO 3",
    "RESET",
    "QUIT",
    "SELECT 1",
    "CLIENT ID",
    "CLIENT KILL x",
    "CLIENT TRACKING ON",
    "CONFIG GET x",
    "CONFIG SET x y",
    "ACL LIST",
    "ACL SETUSER x",
    "INFO",
    "MONITOR",
    "SHUTDOWN",
    "SLOWLOG GET",
    "WAIT 0 0",
    "CLUSTER SLOTS",
    "COMMAND COUNT",
    "GEORADIUSBYMEMBER K m 1 km STOREDIST K",
    "GET",
    "NOSUCH K",
    "CLIENT NOSUCH",
];

pub struct Draw<'a> {
    rng: StdRng,
    meaning: &'a Meaning,
}

impl<'a> Draw<'a> {
    pub fn new(seed: u64, meaning: &'a Meaning) -> Draw<'a> {
        Draw {
            rng: StdRng::seed_from_u64(seed),
            meaning,
        }
    }

    fn any(&mut self, of: &[&'static str]) -> &'static str {
        of.choose(&mut self.rng).copied().expect("there are some")
    }

    /// The rules of a user, each an argument of `ACL SETUSER`.
    pub fn rules(&mut self) -> Vec<String> {
        let mut rules = Vec::new();
        for _ in 0..self.rng.random_range(1..8) {
            match self.rng.random_range(0..20) {
                0 => rules.push(self.any(RARE).to_owned()),
                1..4 => {
                    let inner: Vec<String> = (0..self.rng.random_range(1..5)).map(|_| self.rule()).collect();
                    let selector = format!("({})", inner.join(" "));
                    // It may be spread over several arguments.
                    if self.rng.random() {
                        rules.push(selector);
                    } else {
                        rules.extend(words(&selector));
                    }
                }
                _ => rules.push(self.rule()),
            }
        }
        if self.rng.random_ratio(1, 12) {
            rules.push(self.any(WRONG).to_owned());
        }
        rules
    }

    /// A rule about commands, keys or channels.
    fn rule(&mut self) -> String {
        let sign = if self.rng.random_ratio(2, 3) { '+' } else { '-' };
        match self.rng.random_range(0..20) {
            0..5 => {
                let at = self.rng.random_range(0..self.meaning.categories.len());
                let category = self.meaning.categories.keys().nth(at);
                format!("{sign}@{}", category.expect("it has so many"))
            }
            5..8 => format!("{sign}{}", self.any(CALLED)),
            8..10 => {
                let at = self.rng.random_range(0..self.meaning.commands.len());
                let command = self.meaning.commands.iter().nth(at);
                format!("{sign}{}", command.expect("it has so many"))
            }
            10..15 => {
                let access = self.any(&["~", "~", "%R~", "%W~", "%RW~", "%wr~"]);
                format!("{access}{}", self.any(PATTERNS))
            }
            15..18 => format!("&{}", self.any(CHANNEL_PATTERNS)),
            _ => self.any(WIDE).to_owned(),
        }
    }

    fn request(&mut self, of: &[&'static str]) -> Request {
        let mut request = words(self.any(of));
        for word in request.iter_mut().skip(1) {
            match word.as_str() {
                "K" => self.any(KEYS).clone_into(word),
                "K*" => "?*".clone_into(word),
                "C" => self.any(CHANNELS).clone_into(word),
                _ => {}
            }
        }
        request
    }

    /// Requests for `ACL DRYRUN`.
    pub fn asked(&mut self) -> Vec<Request> {
        let mut asked: Vec<Request> = (0..12).map(|_| self.request(ASKED)).collect();
        asked.extend((0..8).map(|_| self.request(RUN)));
        asked
    }

    /// Requests that the user sends, some in transactions and scripts.
    pub fn run(&mut self) -> Vec<Request> {
        let mut all = Vec::new();
        for _ in 0..12 {
            match self.rng.random_range(0..10) {
                0 => {
                    let mut queued: Vec<Request> = (0..3).map(|_| self.request(RUN)).collect();
                    // See the differences in `mod.rs`.
                    queued.retain(|request| !request[0].starts_with("SORT"));
                    all.push(words("MULTI"));
                    all.extend(queued);
                    all.push(words("EXEC"));
                }
                1..3 => all.push(self.request(ALONE)),
                3..5 => {
                    let (only_asks, inner): (bool, _) = (self.rng.random(), self.request(RUN));
                    // See the differences in `mod.rs`.
                    let call = if only_asks && !inner[0].starts_with("SORT") {
                        "acl_check_cmd"
                    } else {
                        "pcall"
                    };
                    let script = format!("return redis.{call}(unpack(ARGV))");
                    let mut request = vec!["EVAL".to_owned(), script, "0".to_owned()];
                    request.extend(inner);
                    all.push(request);
                }
                _ => all.push(self.request(RUN)),
            }
        }
        all
    }
}
