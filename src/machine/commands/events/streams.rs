//! The events of commands on streams, which depend on how the stream has changed.

use bytes::Bytes;

use super::{Collector, Command, Events, Overlay, Touched, is, keys};
use crate::values::stream::{self, Stream};

/// What is compared before and after a command on streams.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Streams {
    len: usize,
    /// Number of entries ever added.
    added: u64,
    /// For each key, whether the consumer that the command names exists.
    consumers: Vec<(Bytes, bool)>,
}

impl Streams {
    pub(super) fn look(name: &str, args: &[Bytes], command: &Command, view: &Overlay<'_>) -> Streams {
        let (group, consumer) = match name {
            "xadd" | "xdelex" | "xackdel" => {
                let value = args.first().and_then(|key| view.get(key));
                let stream = value.and_then(|(value, _)| stream::of(value));
                return Streams {
                    len: stream.map_or(0, Stream::len),
                    added: stream.map_or(0, |stream| stream.added),
                    consumers: Vec::new(),
                };
            }
            "xreadgroup" | "xclaim" | "xautoclaim" => (args.get(1), args.get(2)),
            "xgroup" => (args.get(2), args.get(3)),
            _ => return Streams::default(),
        };
        let (Some(group), Some(consumer)) = (group, consumer) else {
            return Streams::default();
        };
        let there = |key: &Bytes| {
            let value = view.get(key);
            let group = value.and_then(|(value, _)| stream::of(value)?.group(group));
            group.is_some_and(|group| group.consumer(consumer).is_some())
        };
        let consumers = keys(command).into_iter().map(|key| (key.clone(), there(key)));
        Streams {
            consumers: consumers.collect(),
            ..Streams::default()
        }
    }
}

impl Collector {
    /// Returns whether the command is one of these.
    pub(super) fn streams(
        &mut self,
        name: &str,
        args: &[Bytes],
        streams: (&Streams, &Streams),
        touched: &[Touched],
    ) -> bool {
        let (before, after) = streams;
        match (name, touched.first()) {
            // The message of an idempotent producer was there already, and has only been counted.
            ("xadd", Some(_)) if after.added == before.added => {}
            ("xadd", Some(touched)) => {
                self.simple(Events::STREAM, "xadd", touched);
                if after.len <= before.len {
                    self.add(Events::STREAM, "xtrim", &touched.key);
                }
            }
            ("xdelex" | "xackdel", Some(touched)) => {
                if after.len < before.len {
                    self.simple(Events::STREAM, "xdel", touched);
                }
            }
            ("xgroup", Some(touched)) if is(args.first(), "create") => {
                self.simple(Events::STREAM, "xgroup-create", touched);
            }
            ("xgroup", Some(touched)) if is(args.first(), "setid") => {
                self.simple(Events::STREAM, "xgroup-setid", touched);
            }
            ("xgroup", Some(touched)) if is(args.first(), "destroy") => {
                self.simple(Events::STREAM, "xgroup-destroy", touched);
            }
            ("xgroup" | "xreadgroup" | "xclaim" | "xautoclaim", _) => {
                for ((key, before), (_, after)) in before.consumers.iter().zip(&after.consumers) {
                    match (before, after) {
                        (false, true) => self.add(Events::STREAM, "xgroup-createconsumer", key),
                        (true, false) => self.add(Events::STREAM, "xgroup-delconsumer", key),
                        _ => {}
                    }
                }
            }
            _ => return false,
        }
        true
    }
}
