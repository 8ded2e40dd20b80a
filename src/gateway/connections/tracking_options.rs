//! The options of `CLIENT TRACKING`, and which keys a client may have cached because of them. Does no I/O.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::clients::Clients;
use crate::catalogue::errors::text;
use quorate_base::Reply;
use quorate_cluster::Inbox;
use quorate_machine::commands::{find, parse_i64};
use quorate_machine::{Command, Touches};

/// The keys for which a client gets invalidation messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    /// All keys that it has read.
    #[default]
    Read,
    /// Only keys read by a command after `CLIENT CACHING YES`.
    OptIn,
    /// Keys that it has read, except by a command after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with certain prefixes.
    Broadcast,
}

/// The options of a connection that tracks keys.
#[derive(Debug, Clone, Default)]
pub(crate) struct On {
    /// The connection that gets the messages; 0 for this one.
    pub redirect: u64,
    pub mode: Mode,
    pub no_loop: bool,
    pub prefixes: BTreeSet<Bytes>,
    /// Whether `CLIENT CACHING` was sent for the next command or transaction.
    pub caching: bool,
}

/// The keys to track because of commands that are about to run.
#[derive(Debug, Default)]
pub(crate) struct ToRemember {
    pub keys: Vec<Bytes>,
    /// Whether there are scripts, which may read further keys.
    pub reads: bool,
}

impl On {
    /// The requests that give another connection these options, without the redirection.
    pub(crate) fn as_requests(&self) -> Vec<Vec<Bytes>> {
        let words = |text: &'static str| text.split(' ').map(Bytes::from).collect::<Vec<_>>();
        let mut on = words(match self.mode {
            Mode::Read => "CLIENT TRACKING ON",
            Mode::OptIn => "CLIENT TRACKING ON OPTIN",
            Mode::OptOut => "CLIENT TRACKING ON OPTOUT",
            Mode::Broadcast => "CLIENT TRACKING ON BCAST",
        });
        on.extend(self.no_loop.then(|| "NOLOOP".into()));
        on.extend(
            self.prefixes
                .iter()
                .flat_map(|prefix| ["PREFIX".into(), prefix.clone()]),
        );
        let opts_in = self.caching && self.mode == Mode::OptIn;
        std::iter::once(on)
            .chain(opts_in.then(|| words("CLIENT CACHING YES")))
            .collect()
    }

    /// Whether the next command's keys are tracked.
    fn remembers(&self) -> bool {
        match self.mode {
            Mode::Read => true,
            Mode::OptIn => self.caching,
            Mode::OptOut => !self.caching,
            Mode::Broadcast => false,
        }
    }
}

impl ToRemember {
    /// Adds the keys of a command if the client tracks them. As in Redis, only read-only commands and scripts count.
    pub(crate) fn add(&mut self, on: Option<&On>, name: &str, command: &Command) {
        if !on.is_some_and(On::remembers) {
            return;
        }
        let script = matches!(command, Command::Eval(_));
        let reads = find(name.as_bytes()).is_some_and(|spec| !spec.may_write());
        if (reads || script)
            && let Touches::Keys(keys) = command.touches()
        {
            self.reads |= script;
            self.keys.extend(keys.into_iter().cloned());
        }
    }
}

pub(crate) fn error(text: &str) -> Reply {
    Reply::err(format!("ERR {text}"))
}

/// The parsed options of `CLIENT TRACKING`.
#[derive(Default)]
pub(crate) struct Options {
    pub redirect: Option<(u64, Arc<Inbox>)>,
    pub no_loop: bool,
    modes: Vec<Mode>,
    pub prefixes: Vec<Bytes>,
}

/// Parses the options of `CLIENT TRACKING`.
///
/// # Errors
/// One is unknown or has a wrong value.
pub(crate) fn parse(clients: &Clients, args: &[Bytes]) -> Result<Options, Reply> {
    let mut options = Options::default();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        match (arg.to_ascii_lowercase().as_slice(), args.len()) {
            (b"redirect", 1..) => {
                if options.redirect.is_some() {
                    return Err(error("A client can only redirect to a single other client"));
                }
                let id = args.next().and_then(|id| parse_i64(id));
                let id = id.ok_or_else(Reply::not_an_integer)?;
                let known = u64::try_from(id).ok();
                let known = known.and_then(|id| Some((id, clients.inbox(id)?)));
                options.redirect =
                    Some(known.ok_or_else(|| error("The client ID you want redirect to does not exist"))?);
            }
            (b"bcast", _) => options.modes.push(Mode::Broadcast),
            (b"optin", _) => options.modes.push(Mode::OptIn),
            (b"optout", _) => options.modes.push(Mode::OptOut),
            (b"noloop", _) => options.no_loop = true,
            (b"prefix", 1..) => options
                .prefixes
                .extend(args.next().map(|prefix| Bytes::copy_from_slice(prefix))),
            _ => return Err(Reply::syntax()),
        }
    }
    Ok(options)
}

/// Checks that the options are compatible with each other and with the client's current mode. Returns the new mode.
///
/// # Errors
/// They are not compatible.
pub(crate) fn check(options: &Options, before: Option<&On>) -> Result<Mode, Reply> {
    const ANEW: &str =
        "before disabling tracking for this client, and then re-enabling it with a different mode.";
    let Options { modes, prefixes, .. } = options;
    let has = |mode| modes.contains(&mode);
    let had = |mode| before.is_some_and(|before| before.mode == mode);
    let (broadcast, opt_in, opt_out) = (has(Mode::Broadcast), has(Mode::OptIn), has(Mode::OptOut));
    if !broadcast && !prefixes.is_empty() {
        return Err(error("PREFIX option requires BCAST mode to be enabled"));
    }
    if before.is_some() && had(Mode::Broadcast) != broadcast {
        return Err(error(&format!("You can't switch BCAST mode on/off {ANEW}")));
    }
    if broadcast && (opt_in || opt_out) {
        return Err(error("OPTIN and OPTOUT are not compatible with BCAST"));
    }
    if opt_in && opt_out {
        return Err(error("You can't specify both OPTIN mode and OPTOUT mode"));
    }
    if opt_in && had(Mode::OptOut) || opt_out && had(Mode::OptIn) {
        return Err(error(&format!("You can't switch OPTIN/OPTOUT mode {ANEW}")));
    }
    check_prefixes(prefixes, before)?;
    Ok(modes.first().copied().unwrap_or_default())
}

/// The prefixes that begin with another one, or that another one begins with.
fn overlapping(mut prefixes: Vec<&Bytes>) -> BTreeSet<&Bytes> {
    prefixes.sort_unstable();
    let (mut found, mut shortest) = (BTreeSet::new(), None::<&Bytes>);
    for prefix in prefixes {
        match shortest {
            Some(shorter) if prefix.starts_with(shorter) => {
                found.insert(shorter);
                found.insert(prefix);
            }
            _ => shortest = Some(prefix),
        }
    }
    found
}

/// Checks that none of a client's prefixes begins with another.
fn check_prefixes(prefixes: &[Bytes], before: Option<&On>) -> Result<(), Reply> {
    let overlap = |a: &Bytes, b: &Bytes| a.starts_with(b) || b.starts_with(a);
    let existing = before.into_iter().flat_map(|before| &before.prefixes);
    let suspects = overlapping(existing.clone().chain(prefixes).collect());
    if let Some(at) = prefixes.iter().position(|prefix| suspects.contains(prefix)) {
        let prefix = &prefixes[at];
        let existing = existing.map(|other| (other, "an existing"));
        let provided = prefixes[at + 1..].iter().map(|other| (other, "another provided"));
        if let Some((other, which)) = existing.chain(provided).find(|(other, _)| overlap(other, prefix)) {
            return Err(error(&format!(
                "Prefix '{}' overlaps with {which} prefix '{}'. Prefixes for a single client must not overlap.",
                text(prefix),
                text(other)
            )));
        }
    }
    Ok(())
}
