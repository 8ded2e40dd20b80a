//! `CLIENT TRACKING` of one connection: tracks the keys that its commands read, and sends the invalidation messages. The node's table of
//! tracked keys is in `cluster/data_plane/tracking/`.

use std::sync::Arc;

use bytes::Bytes;

use super::replies::Replies;
use super::subscriptions::push;
use crate::connections::clients::{Client, Clients};
use crate::connections::tracking_options::{Mode, On, ToRemember, check, error, parse};
use quorate_base::Reply;
use quorate_base::database::name_of;
use quorate_base::resp::Protocol;
use quorate_cluster::{Invalidations, Node, TrackingClient, TrackingOptions};

/// The channel for RESP2 clients, which get the messages on another connection that subscribes to it.
const CHANNEL: &str = "__redis__:invalidate";

pub(super) struct Tracker {
    node: Node,
    client: Arc<Client>,
    id: u64,
    /// Set by `CLIENT TRACKING ON`.
    on: Option<On>,
}

impl Tracker {
    pub(super) fn new(node: Node, client: Arc<Client>, id: u64) -> Tracker {
        Tracker {
            node,
            client,
            id,
            on: None,
        }
    }

    pub(super) fn on(&self) -> Option<&On> {
        self.on.as_ref()
    }

    /// `CLIENT TRACKING ON|OFF [REDIRECT id] [PREFIX prefix …] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`.
    pub(super) async fn track(&mut self, clients: &Clients, args: &[Bytes]) -> Reply {
        let options = match parse(clients, &args[1..]) {
            Ok(options) => options,
            Err(reply) => return reply,
        };
        match args[0].to_ascii_lowercase().as_slice() {
            b"on" => {}
            b"off" => {
                self.track_no_more();
                return Reply::ok();
            }
            _ => return Reply::syntax(),
        }
        let mode = match check(&options, self.on.as_ref()) {
            Ok(mode) => mode,
            Err(reply) => return reply,
        };
        let mut on = On {
            redirect: options.redirect.as_ref().map_or(0, |(id, _)| *id),
            mode,
            no_loop: options.no_loop,
            ..On::default()
        };
        if mode == Mode::Broadcast {
            on.prefixes = self
                .on
                .as_ref()
                .map(|before| before.prefixes.clone())
                .unwrap_or_default();
            if options.prefixes.is_empty() {
                on.prefixes.insert(Bytes::new());
            }
            on.prefixes.extend(options.prefixes);
        }
        let options = TrackingOptions {
            redirect: options.redirect,
            prefixes: (mode == Mode::Broadcast).then(|| on.prefixes.clone()),
            not_own: on.no_loop,
        };
        if let Err(why) = self
            .node
            .tracking()
            .track(self.id, Arc::clone(&self.client.inbox), options)
            .await
        {
            return Reply::err(why);
        }
        self.on = Some(on);
        self.show_tracking();
        Reply::ok()
    }

    pub(super) fn track_no_more(&mut self) {
        if self.on.take().is_some() {
            self.node.tracking().off(self.id);
            self.show_tracking();
        }
    }

    fn show_tracking(&self) {
        let tracks = self
            .on
            .as_ref()
            .map(|on| (on.redirect, on.mode == Mode::Broadcast));
        self.client.note(|seen| seen.tracks = tracks);
    }

    /// `CLIENT CACHING YES|NO`.
    pub(super) fn caching(&mut self, word: &Bytes) -> Reply {
        let Some(on) = &mut self.on else {
            return error(
                "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
            );
        };
        match word.to_ascii_lowercase().as_slice() {
            b"yes" if on.mode == Mode::OptIn => on.caching = true,
            b"yes" => {
                return error("CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.");
            }
            b"no" if on.mode == Mode::OptOut => on.caching = true,
            b"no" => {
                return error("CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.");
            }
            _ => return Reply::syntax(),
        }
        Reply::ok()
    }

    /// Called after a command or transaction: `CLIENT CACHING` applies only to one.
    pub(super) fn forget_caching(&mut self) {
        if let Some(on) = &mut self.on {
            on.caching = false;
        }
    }

    /// `CLIENT GETREDIR`.
    pub(super) fn redirect(&self) -> Reply {
        let to = self
            .on
            .as_ref()
            .map(|on| i64::try_from(on.redirect).unwrap_or(i64::MAX));
        Reply::Int(to.unwrap_or(-1))
    }

    /// `CLIENT TRACKINGINFO`.
    pub(super) fn tracking_info(&self) -> Reply {
        let on = self.on.as_ref();
        let has = |which: fn(&On) -> bool| on.is_some_and(which);
        let flags = [
            ("off", on.is_none()),
            ("on", on.is_some()),
            ("bcast", has(|on| on.mode == Mode::Broadcast)),
            ("optin", has(|on| on.mode == Mode::OptIn)),
            ("caching-yes", has(|on| on.mode == Mode::OptIn && on.caching)),
            ("optout", has(|on| on.mode == Mode::OptOut)),
            ("caching-no", has(|on| on.mode == Mode::OptOut && on.caching)),
            ("noloop", has(|on| on.no_loop)),
            ("broken_redirect", self.node.tracking().redirect_is_gone(self.id)),
        ];
        let set = flags
            .into_iter()
            .filter(|(_, set)| *set)
            .map(|(flag, _)| Reply::bulk(flag));
        let prefixes = on
            .iter()
            .flat_map(|on| on.prefixes.iter().cloned().map(Reply::Bulk));
        Reply::Map(vec![
            (Reply::bulk("flags"), Reply::Set(set.collect())),
            (Reply::bulk("redirect"), self.redirect()),
            (Reply::bulk("prefixes"), Reply::Array(prefixes.collect())),
        ])
    }

    /// Registers the keys that are about to be read, so that later writes invalidate them. Returns what the cluster layer must know about
    /// this client, or `None` if it doesn't track.
    pub(super) async fn asker(&self, remember: &ToRemember) -> Option<TrackingClient> {
        let on = self.on.as_ref()?;
        let placed = self.node.placed_now();
        if !remember.keys.is_empty() {
            self.node.remember(self.id, &remember.keys).await;
        }
        Some(TrackingClient {
            id: self.id,
            reads: remember.reads,
            // With `NOLOOP`, a client's own write ends the tracking of a key without a message. A read in the same burst may come after
            // that write, and nothing would invalidate its copy, so such a client is told of its own writes, too.
            not_own: on.no_loop && remember.keys.is_empty() && !remember.reads,
            redirects: on.redirect != 0,
            tracking: self.node.tracking().clone(),
            placed,
        })
    }

    /// Sends the gathered invalidation messages.
    pub(super) fn empty_inbox(&self, replies: &mut Replies, protocol: Protocol, only_listens: bool) {
        let gathered = self.client.inbox.take();
        let resp3 = protocol == Protocol::Resp3;
        if resp3 {
            if let Some(redirect) = gathered.gone {
                let id = Reply::Int(i64::try_from(redirect).unwrap_or(i64::MAX));
                replies.send(&push("tracking-redir-broken", [id]), protocol);
            }
            tell(gathered.own, replies, protocol);
        }
        if resp3 || only_listens {
            tell(gathered.redirected, replies, protocol);
        }
    }
}

fn tell(stale: Invalidations, replies: &mut Replies, protocol: Protocol) {
    let all = stale.all.then_some(Reply::Nil);
    // As in Redis, the message doesn't tell the database.
    let single = |key: Bytes| Reply::Array(vec![Reply::Bulk(name_of(&key))]);
    let by_prefix: Vec<Reply> = stale.by_prefix.iter().map(name_of).map(Reply::Bulk).collect();
    let by_prefix = (!by_prefix.is_empty()).then_some(Reply::Array(by_prefix));
    for what in stale.keys.into_iter().map(single).chain(by_prefix).chain(all) {
        let told = if protocol == Protocol::Resp3 {
            push("invalidate", [what])
        } else {
            push("message", [Reply::bulk(CHANNEL), what])
        };
        replies.send(&told, protocol);
    }
}
