//! Sends the same requests to Redis and to Quorate, and compares the replies.

use std::net::SocketAddr;

use quorate::resp::Protocol;

use crate::acl::meaning::Meaning;
use test_support::redis::Connection;
use test_support::resp::{Reply, render};

pub struct Both<'a> {
    redis: Connection,
    quorate: Connection,
    meaning: &'a Meaning,
    /// Whether the last request got an error.
    pub has_failed: bool,
}

impl<'a> Both<'a> {
    pub fn open(
        redis: SocketAddr,
        quorate: SocketAddr,
        protocol: Protocol,
        meaning: &'a Meaning,
    ) -> Both<'a> {
        Both {
            redis: Connection::open(redis, protocol),
            quorate: Connection::open(quorate, protocol),
            meaning,
            has_failed: false,
        }
    }

    /// Sends a request to both.
    ///
    /// # Errors
    /// The replies differ.
    pub fn ask<S: AsRef<str>>(&mut self, request: &[S]) -> Result<(), String> {
        let args: Vec<Vec<u8>> = request.iter().map(|word| word.as_ref().into()).collect();
        let (theirs, ours) = (self.redis.call(&args), self.quorate.call(&args));
        let (theirs, ours) = (render(&self.comparable(theirs)), render(&self.comparable(ours)));
        self.has_failed = theirs.starts_with("(error)");
        if theirs == ours {
            return Ok(());
        }
        let request: Vec<&str> = request.iter().map(AsRef::as_ref).collect();
        Err(format!(
            "{}\nRedis:   {theirs}\nQuorate: {ours}",
            request.join(" ")
        ))
    }

    /// The reply with the meaning of rules about commands in their place.
    fn comparable(&self, reply: Reply) -> Reply {
        match reply {
            Reply::Bulk(text) => Reply::Bulk(match String::from_utf8(text) {
                Ok(line) => {
                    // Redis shows a rule for reading and writing all keys like `allkeys`.
                    let line = line.replace("%RW~*", "~*");
                    if line.contains("@all") {
                        self.meaning.shown(&line).into_bytes()
                    } else {
                        line.into_bytes()
                    }
                }
                Err(other) => other.into_bytes(),
            }),
            Reply::List(mark, items) => {
                let items = items.into_iter().map(|item| self.comparable(item));
                Reply::List(mark, items.collect())
            }
            Reply::Map(pairs) => {
                let pairs = pairs
                    .into_iter()
                    .map(|(key, value)| (key, self.comparable(value)));
                Reply::Map(pairs.collect())
            }
            other => other,
        }
    }
}
