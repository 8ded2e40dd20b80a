//! Tells operators in one sentence which node or link is sick, and why.

use std::fmt;

use super::{Cause, SickStatus, Sickness};
use quorate_base::NodeId;
use quorate_raft::Detour;

/// A node or a link that isn't healthy. It is displayed as one sentence without a full stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sick {
    Node(NodeId, Sickness),
    Link(Detour),
}

impl Sick {
    /// The node, or both ends of the link.
    #[must_use]
    pub fn subject(&self) -> (NodeId, Option<NodeId>) {
        match self {
            Sick::Node(node, _) => (*node, None),
            Sick::Link(detour) => (detour.from, Some(detour.to)),
        }
    }

    /// The cause in a word, for metrics.
    #[must_use]
    pub fn cause(&self) -> &'static str {
        match self {
            Sick::Link(Detour { direct_ms: None, .. }) => "cut",
            Sick::Link(_) => "slow",
            Sick::Node(_, sickness) => match sickness.cause {
                Cause::DiskStalled { .. } => "disk_stalled",
                Cause::Throttled { .. } => "throttled",
                Cause::DiskSlow { .. } => "disk_slow",
                Cause::NetworkSlow { .. } => "network_slow",
                Cause::CutOff { .. } => "cut_off",
                Cause::CrashLoop => "crash_loop",
                Cause::Flapping => "flapping",
            },
        }
    }

    /// What to look at.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        let Sick::Node(_, sickness) = self else {
            return "Check routes, firewalls and packet loss between the two machines, for example with `mtr`. Don't stop the relay meanwhile.";
        };
        match sickness.cause {
            _ if sickness.is_recovering => {
                "It gets its work back if it stays healthy. Stop no other node until then."
            }
            Cause::DiskStalled { .. } | Cause::DiskSlow { .. } => {
                "Check its volume with `dmesg` and `iostat -x 1`, and stop no other node meanwhile."
            }
            Cause::Throttled { .. } => {
                "Raise its CPU limit, or check its machine for steal time and swapping. Stop no other node meanwhile."
            }
            Cause::NetworkSlow { .. } | Cause::CutOff { .. } => {
                "Check that machine's network and firewall, and stop no other node meanwhile."
            }
            Cause::Flapping => {
                "Check that machine's network, and whether the machine or the process freezes. Stop no other node meanwhile."
            }
            Cause::CrashLoop => {
                "Unless you have restarted it yourself, read the end of its earlier logs, and look for the OOM killer in `journalctl -k`. Stop no other node meanwhile."
            }
        }
    }
}

impl fmt::Display for Sick {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Sick::Link(Detour {
                from,
                to,
                relay,
                direct_ms,
                is_recovering,
            }) => {
                write!(f, "The link between node {from} and node {to} ")?;
                match direct_ms {
                    _ if is_recovering => write!(f, "has only just recovered"),
                    None => write!(f, "is cut"),
                    Some(ms) => write!(f, "is slow or loses packets ({ms} ms for a round trip)"),
                }?;
                write!(f, ", so node {relay} relays their traffic")
            }
            Sick::Node(node, sickness) => {
                write!(
                    f,
                    "Node {node} {} ",
                    if sickness.is_recovering {
                        "is recovering from"
                    } else {
                        "is sick because of"
                    }
                )?;
                match sickness.cause {
                    Cause::DiskStalled { ms } => write!(f, "a stalled disk (no answer for {} s)", ms / 1000),
                    Cause::Throttled { percent } => {
                        write!(f, "CPU throttling (paused {percent} % of the time)")
                    }
                    Cause::DiskSlow { ms } => write!(f, "a slow disk ({ms} ms or more for an fsync)"),
                    Cause::NetworkSlow { ms } => {
                        write!(f, "a slow network ({ms} ms more for a round trip to any peer)")
                    }
                    Cause::CutOff { from } => {
                        write!(f, "a cut link to node {from}, which no relay gets around")
                    }
                    Cause::CrashLoop => write!(f, "a crash loop"),
                    Cause::Flapping => write!(f, "repeated dropouts from the cluster"),
                }
            }
        }
    }
}

impl From<Sick> for SickStatus {
    fn from(sick: Sick) -> SickStatus {
        let (node, peer) = sick.subject();
        let (recovering, drained, relay) = match sick {
            Sick::Node(_, sickness) => (sickness.is_recovering, sickness.is_drained, None),
            Sick::Link(detour) => (detour.is_recovering, false, Some(detour.relay)),
        };
        SickStatus {
            node,
            peer,
            relay,
            cause: sick.cause().into(),
            recovering,
            drained,
            what: sick.to_string(),
            look: sick.advice().into(),
        }
    }
}
