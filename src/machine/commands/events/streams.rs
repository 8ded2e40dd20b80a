//! The events of commands on streams, which depend on how the stream has changed.

use bytes::Bytes;

use super::{Collector, Command, Event, Events, Overlay, Touched, is, keys};
use crate::values::stream::{self, Stream};

/// What is compared before and after a command on streams.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Compared {
    /// Entries were added, and perhaps trimmed.
    Added,
    Deleted,
    /// The consumer in the third argument was created.
    Consumers,
    /// As the subcommand of `XGROUP` says.
    Groups,
}

/// The state of a command's streams.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Streams {
    len: usize,
    /// Number of entries ever added.
    added: u64,
    /// For each key, whether the consumer that the command names exists.
    consumers: Vec<(Bytes, bool)>,
}

impl Streams {
    pub(super) fn look(event: Event, command: &Command, view: &Overlay<'_>) -> Streams {
        let args = command.args();
        let (group, consumer) = match event {
            Event::OfStream(Compared::Added | Compared::Deleted) => {
                let value = args.first().and_then(|key| view.get(key));
                let stream = value.and_then(|(value, _)| stream::of(value));
                return Streams {
                    len: stream.map_or(0, Stream::len),
                    added: stream.map_or(0, |stream| stream.added),
                    consumers: Vec::new(),
                };
            }
            Event::OfStream(Compared::Consumers) => (args.get(1), args.get(2)),
            Event::OfStream(Compared::Groups) => (args.get(2), args.get(3)),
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
    pub(super) fn streams(
        &mut self,
        compared: Compared,
        args: &[Bytes],
        streams: (&Streams, &Streams),
        touched: &[Touched],
    ) {
        let (before, after) = streams;
        match (compared, touched.first()) {
            // The message of an idempotent producer was there already, and has only been counted.
            (Compared::Added, Some(_)) if after.added == before.added => {}
            (Compared::Added, Some(touched)) => {
                self.simple(Events::STREAM, "xadd", touched);
                if after.len <= before.len {
                    self.add(Events::STREAM, "xtrim", &touched.key);
                }
            }
            (Compared::Deleted, Some(touched)) => {
                if after.len < before.len {
                    self.simple(Events::STREAM, "xdel", touched);
                }
            }
            (Compared::Groups, Some(touched)) if is(args.first(), "create") => {
                self.simple(Events::STREAM, "xgroup-create", touched);
            }
            (Compared::Groups, Some(touched)) if is(args.first(), "setid") => {
                self.simple(Events::STREAM, "xgroup-setid", touched);
            }
            (Compared::Groups, Some(touched)) if is(args.first(), "destroy") => {
                self.simple(Events::STREAM, "xgroup-destroy", touched);
            }
            (Compared::Groups | Compared::Consumers, _) => {
                for ((key, before), (_, after)) in before.consumers.iter().zip(&after.consumers) {
                    match (before, after) {
                        (false, true) => self.add(Events::STREAM, "xgroup-createconsumer", key),
                        (true, false) => self.add(Events::STREAM, "xgroup-delconsumer", key),
                        _ => {}
                    }
                }
            }
            (Compared::Added | Compared::Deleted, None) => {}
        }
    }
}
