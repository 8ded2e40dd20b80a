//! The keyspace events of commands that move elements, and of those that choose the key or the end from which they pop.

use bytes::Bytes;

use super::{Collector, is};
use crate::notices::Touched;
use quorate_base::events::Events;

impl Collector {
    /// Commands that move an element or choose the end from which they pop. Returns whether this is one.
    pub(super) fn moves(&mut self, name: &str, args: &[Bytes], touched: &[Touched]) -> bool {
        let of = |key: Option<&Bytes>| touched.iter().find(|touched| Some(&touched.key) == key);
        match name {
            "lmove" | "blmove" | "rpoplpush" | "brpoplpush" => {
                let (pops, pushes) = match name {
                    "lmove" | "blmove" => (is(args.get(2), "left"), is(args.get(3), "left")),
                    _ => (false, true),
                };
                if let (Some(from), Some(to)) = (of(args.first()), of(args.get(1))) {
                    self.appears(to);
                    self.add(Events::LIST, if pushes { "lpush" } else { "rpush" }, &to.key);
                    self.add(Events::LIST, if pops { "lpop" } else { "rpop" }, &from.key);
                    self.goes(from);
                }
            }
            "smove" if args.first() != args.get(1) => {
                if let Some(from) = of(args.first()) {
                    self.simple(Events::SET, "srem", from);
                }
                if let Some(to) = of(args.get(1)) {
                    self.simple(Events::SET, "sadd", to);
                }
            }
            "lmpop" | "blmpop" | "zmpop" | "bzmpop" => {
                let at = usize::from(name.starts_with('b'));
                let count = args
                    .get(at)
                    .and_then(|count| std::str::from_utf8(count).ok()?.parse::<usize>().ok());
                let side = args.get(at + 1 + count.unwrap_or(0));
                let (class, event) = match name {
                    "lmpop" | "blmpop" => (Events::LIST, if is(side, "left") { "lpop" } else { "rpop" }),
                    _ => (Events::ZSET, if is(side, "min") { "zpopmin" } else { "zpopmax" }),
                };
                for touched in touched {
                    self.simple(class, event, touched);
                }
            }
            _ => return false,
        }
        true
    }
}
