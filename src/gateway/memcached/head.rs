//! Requests whose data follows: until it has arrived, only their head is known.

use bytes::Bytes;

use super::request::{Counted, Form, Frame, Meta, Request, TOO_LARGE};
use quorate_machine::commands::memcached::{Memcached, Mode, Store};

/// The beginning of a request, which may be all of it.
#[derive(Debug)]
pub(crate) enum Start {
    Request(Request),
    /// Data follows.
    Head(Box<Head>),
    /// An error, and this many bytes of data that must be skipped.
    Refused(Request, usize),
}

/// A command whose data follows.
#[derive(Debug)]
pub(crate) struct Head {
    /// The size of the data in bytes, without a line end.
    pub length: usize,
    /// The command, without its value yet.
    pub store: Store,
    /// How to answer it, if it is a meta command.
    pub meta: Option<Box<Meta>>,
    pub quiet: bool,
    /// The frame to answer, in the binary protocol.
    pub frame: Option<Frame>,
}

impl Head {
    /// Completes the command with its data. `ends` says whether the data ends as the protocol requires.
    pub(crate) fn with(self, value: Bytes, ends: bool) -> Request {
        let Head {
            store,
            meta,
            quiet,
            frame,
            ..
        } = self;
        if !ends {
            // Meta commands report errors even if they are quiet.
            return Request::text("CLIENT_ERROR bad data chunk").quiet(quiet && meta.is_none());
        }
        let counted = if store.cas.is_some() && store.mode == Mode::Set {
            Counted::Cas
        } else {
            Counted::Set
        };
        let form = meta.map_or(Form::Word(counted), Form::Meta);
        Request::one(Memcached::Store(Store { value, ..store }), form)
            .quiet(quiet)
            .framed(frame)
    }

    pub(crate) fn start(self) -> Start {
        Start::Head(Box::new(self))
    }

    /// The request to run instead if the data is too large. As in memcached, `set` and `ms` then delete the old item, so that clients don't
    /// go on reading it.
    pub(crate) fn too_large(&self) -> Request {
        let Head {
            store, meta, quiet, ..
        } = self;
        let quiet = *quiet && meta.is_none();
        let request = if store.mode == Mode::Set && store.cas.is_none() || meta.is_some() {
            Request {
                form: Form::TooLarge,
                ..Request::delete(store.key.clone(), None)
            }
        } else {
            Request::text(TOO_LARGE)
        };
        request.quiet(quiet).framed(self.frame)
    }
}
