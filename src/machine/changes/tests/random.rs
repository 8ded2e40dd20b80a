//! Random transactions, whose changes a copy must be able to follow.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::*;

/// In a command, `$e` is an element, `$m` are several, `$p` are pairs of a number and an element, `$n` is a small number, `$i` is an index,
/// `$t` is a time, `$s` is a score, `$o` is an offset, `$x` is a recent stream id, and `$y` is a new one. `$a` is a number of
/// added entries that only grows: no command gives a group more read entries than its stream has had.
#[rustfmt::skip]
const ANY: &[&str] = &[
    "PEXPIREAT k $t", "PEXPIREAT k $t", "PERSIST k", "DEL k", "COPY k {k}2 REPLACE", "COPY k {k}2 REPLACE", "COPY {k}2 k REPLACE",
];
#[rustfmt::skip]
const STRINGS: &[&str] = &[
    "SET k $e", "SET k $e KEEPTTL", "APPEND k $e", "SETRANGE k $o $e", "SETRANGE k $o $e", "SETBIT k $o7 0", "LOCK k $e 100000", "INCR k",
];
#[rustfmt::skip]
const LISTS: &[&str] = &[
    "LPUSH k $e", "RPUSH k $e", "LPUSH k $m", "RPUSH k $m", "LPOP k $n", "RPOP k $n", "LSET k $i $e", "LTRIM k $n -$n1", "LTRIM k 0 $i",
    "LREM k 1 $e", "LREM k -$n $e", "LREM k $n $e", "LINSERT k BEFORE $e $e", "LINSERT k AFTER $e $e", "RPOPLPUSH k k", "LMOVE k k LEFT RIGHT",
];
const SETS: &[&str] = &[
    "SADD k $e",
    "SADD k $m",
    "SADD k $i $i",
    "SREM k $e",
    "SREM k $m",
    "SPOP k $n",
    "SUNIONSTORE k k {k}2",
];
const ZSETS: &[&str] = &[
    "ZADD k $s $e",
    "ZADD k $p",
    "ZINCRBY k 0.1 $e",
    "ZREM k $m",
    "ZPOPMIN k $n",
    "ZRANGESTORE k k 0 $i",
];
#[rustfmt::skip]
const HASHES: &[&str] = &[
    "HSET k $e $e", "HSET k $p", "HSET k $i $e", "HDEL k $i $e", "HDEL k $m", "HINCRBY k $e 1", "HPEXPIREAT k $t FIELDS 3 $e $i $i",
    "HPERSIST k FIELDS 2 $e $i", "HSETEX k KEEPTTL FIELDS 1 $i $e",
];
#[rustfmt::skip]
const STREAMS: &[&str] = &[
    "XADD k $y f $e", "XADD k $y $p", "XADD k $y f $e", "XADD k MAXLEN $i $y f v", "XDEL k $x $x", "XTRIM k MINID $x", "XSETID k $y",
    "XSETID k $y ENTRIESADDED $a", "XGROUP CREATE k g$n 0 MKSTREAM", "XGROUP CREATE k g1 $ ENTRIESREAD $n", "XGROUP DESTROY k g$n",
    "XGROUP SETID k g1 $x", "XGROUP CREATECONSUMER k g1 c$n", "XGROUP DELCONSUMER k g1 c$n", "XREADGROUP GROUP g1 c$n COUNT $n STREAMS k >",
    "XREADGROUP GROUP g$n c$n STREAMS k >", "XREADGROUP GROUP g1 c$n STREAMS k 0", "XACK k g1 $x $x", "XCLAIM k g1 c$n 0 $x $x FORCE",
    "XAUTOCLAIM k g1 c$n 0 $x COUNT 2",
];
#[rustfmt::skip]
const NEWER_STREAMS: &[&str] = &[
    "XNACK k g1 FAIL IDS 2 $x $x FORCE", "XNACK k g1 SILENT IDS 1 $x", "XACKDEL k g1 DELREF IDS 1 $x", "XSETID k $x",
    "XREADGROUP GROUP g1 c$n COUNT 1 CLAIM 0 STREAMS k >",
];

struct Generator {
    seed: u64,
    drawn: u64,
    last_id: u64,
}

impl Generator {
    fn new(seed: u64) -> Generator {
        Generator {
            seed,
            drawn: 0,
            last_id: 0,
        }
    }

    fn below(&mut self, end: u64) -> u64 {
        self.drawn += 1;
        xxh3_64_with_seed(&self.drawn.to_le_bytes(), self.seed) % end
    }

    fn pick<'a>(&mut self, all: &[&'a str]) -> &'a str {
        all[self.below(all.len() as u64) as usize]
    }

    /// The seed decides how many different elements there are, and whether they are long enough to make a collection large.
    fn word(&mut self, kind: u8) -> String {
        let (distinct, width) = (
            [2, 6, 40, 300][self.seed as usize % 4],
            [1, 20, 90][self.seed as usize % 3],
        );
        match kind {
            b'e' => format!("{:x>width$}", self.below(distinct)),
            b'm' | b'p' => {
                let element = if kind == b'm' { "$e" } else { "$i $e" };
                let all = vec![element; 1 + self.below(25) as usize];
                self.fill(&all.join(" "))
            }
            b'n' => self.below(4).to_string(),
            b'i' => self.below(distinct.min(60)).to_string(),
            b't' => (4_000_000_000_000 + self.below(3)).to_string(),
            b's' => self
                .pick(&[
                    "inf",
                    "-inf",
                    "-0",
                    "5e-324",
                    "1.7976931348623157e308",
                    "0.1",
                    "1e17",
                    "-3",
                ])
                .into(),
            b'a' => (100 * self.last_id).to_string(),
            b'o' => self.below(40_000).to_string(),
            b'x' => format!("{}-0", self.last_id.saturating_sub(self.below(12))),
            _ => {
                self.last_id += 1;
                format!("{}-0", self.last_id)
            }
        }
    }

    fn fill(&mut self, template: &str) -> String {
        let mut parts = template.split('$');
        let mut line = parts.next().unwrap().to_owned();
        for part in parts {
            match part.as_bytes()[0] {
                b' ' => line.extend(["$", part]),
                kind => line += &(self.word(kind) + &part[1..]),
            }
        }
        line
    }

    fn transaction(&mut self, templates: &[&str]) -> String {
        let count = [1, 1, 2, 3, 8][self.below(5) as usize];
        let command = |_| {
            let from = if self.below(12) == 0 { ANY } else { templates };
            let template = self.pick(from);
            self.fill(template)
        };
        (0..count).map(command).collect::<Vec<_>>().join("; ")
    }
}

fn follow(templates: &[&str], seeds: u64) {
    for seed in 0..seeds {
        let (mut generator, mut pair) = (Generator::new(seed), Pair::default());
        for _ in 0..80 {
            pair.step(&generator.transaction(templates));
        }
    }
}

#[test]
fn a_copy_follows_strings() {
    follow(STRINGS, 12);
}

#[test]
fn a_copy_follows_lists() {
    follow(LISTS, 120);
}

#[test]
fn a_copy_follows_hashes_sets_and_sorted_sets() {
    for templates in [HASHES, SETS, ZSETS] {
        follow(templates, 36);
    }
}

#[test]
fn a_copy_follows_streams() {
    follow(&[STREAMS, NEWER_STREAMS].concat(), 96);
}

#[test]
fn a_copy_follows_changes_of_type() {
    follow(
        &[STRINGS, LISTS, SETS, ZSETS, HASHES, STREAMS, &["DEL k"; 20]].concat(),
        12,
    );
}

#[test]
fn any_short_list_can_be_turned_into_any_other() {
    let (mut generator, mut pair) = (Generator::new(0), Pair::default());
    for _ in 0..5000 {
        let len = 1 + generator.below(12);
        let elements: Vec<_> = (0..len)
            .map(|_| generator.pick(&["aaaaaaaaaaaaaaaaaaaaaaaa", "b", "c"]))
            .collect();
        pair.step(&format!(
            "DEL k; RPUSH k {}; PEXPIREAT k 9000000",
            elements.join(" ")
        ));
    }
}
