//! Says what is wrong with a node, and what to do. Anybody may read the first, so file names, users and errors go into the second.

use super::faults::Fault;
use crate::health::Overload;
use quorate_host::tls::EXPIRED;

/// Most names in a sentence.
const NAMES_MAX: usize = 4;
const RESUME: &str = "`quorate halted` shows the entry, and retries or skips it. See \"A replica is halted\" in docs/runbook.md.";
const RENEW: &str = "Run `quorate certificate node-ID` where the CA key tls/authority.key is, and replace the node's files, readable by its \
                     user. No restart is needed.";
const WAIT: &str = "Wait, and stop no other node meanwhile.";

impl Fault {
    /// One sentence without a full stop. `node` is a name such as "node 2", or an address.
    #[must_use]
    pub fn what(&self, node: &str) -> String {
        let upper = node.replacen("node ", "Node ", 1);
        let certificate = |of_ca: &Option<String>| match of_ca {
            Some(_) => format!("A CA certificate that {node} depends on"),
            None => format!("The certificate of {node}"),
        };
        match self {
            Fault::Sick(sick) | Fault::Impaired(sick) => sick.what.clone(),
            Fault::Halted(what) | Fault::Replaying(what) => what.clone(),
            Fault::MemoryFull => format!("The memory of {node} is full, and writes are refused"),
            Fault::DiskFull => format!("The disk of {node} is full, and the node refuses writes"),
            Fault::CertificateExpired(name) => {
                format!(
                    "{} has expired, and clients and other nodes refuse it",
                    certificate(name)
                )
            }
            Fault::Isolated(from) => format!("{upper} is isolated: it has no connection to {}", nodes(from)),
            Fault::Silent(why) => format!("No answer from {node}: {why}"),
            Fault::Starting(why) => format!("{upper} is starting and catching up: {why}"),
            Fault::Stopping => format!("{upper} is stopping"),
            Fault::Refilling => {
                format!("The data of {node} was lost, and it is being refilled from its peers")
            }
            Fault::CatchingUp(seconds) => {
                format!("{upper} has been catching up with its groups for {seconds} s")
            }
            Fault::Lagging(leaders) => format!("{upper} lags behind the groups led by {}", nodes(leaders)),
            Fault::WouldNotStart(_) => format!("{upper} would not start again with all its data"),
            Fault::ClockOff(by) => {
                let direction = if *by < 0 { "behind" } else { "ahead" };
                format!(
                    "The clock of {node} is {} s {direction}, so it leads no group",
                    by.unsigned_abs()
                )
            }
            Fault::MemoryLow(percent) => {
                format!(
                    "The memory of {node} is nearly full: keys that may not be evicted take {percent} % of it"
                )
            }
            Fault::DiskLow(mib) => format!("The disk of {node} is nearly full: it takes {mib} MiB more"),
            Fault::ArchiveFails(_) => format!("{upper} cannot write its archive"),
            Fault::ArchiveLow(count) => {
                format!("The archive of {node} fills its disk within {}", days(*count))
            }
            Fault::PasswordsIgnored(_) => {
                format!(
                    "A password in the config of {node} is ignored, because the cluster's users are newer"
                )
            }
            Fault::SlowDisk(ms) => format!("The disk of {node} is slow: fsync takes {ms} ms or more"),
            Fault::SlowLink(peer, ms) => {
                format!("The link from {node} to node {peer} is slow: a round trip takes {ms} ms or more")
            }
            Fault::Overloaded(overload) => overloaded(&upper, overload),
            Fault::UnreadReplies(mib) => format!("Clients of {node} have not read {mib} MiB of replies"),
            Fault::CertificateExpires(count, name) => {
                format!(
                    "{} expires within {}",
                    certificate(name),
                    days(count.unsigned_abs())
                )
            }
        }
    }

    /// What to look at or to do.
    #[must_use]
    pub fn advice(&self) -> String {
        match self {
            Fault::Sick(sick) | Fault::Impaired(sick) => &sick.look,
            Fault::Halted(_) => RESUME,
            Fault::Replaying(_) | Fault::CatchingUp(_) => WAIT,
            Fault::MemoryFull | Fault::MemoryLow(_) => {
                "Delete keys, raise maxmemory, or choose a maxmemory-policy that evicts any keys, such as allkeys-lru."
            }
            Fault::DiskFull => "Free space on that disk, or enlarge it. The node resumes automatically.",
            Fault::DiskLow(_) => "Free space on that disk, or enlarge it.",
            Fault::CertificateExpired(Some(name)) | Fault::CertificateExpires(_, Some(name)) => {
                return format!("Replace {name}, as docs/tls.md describes. No restart is needed.");
            }
            Fault::CertificateExpired(None) | Fault::CertificateExpires(_, None) => RENEW,
            Fault::Silent(why) if why.contains(EXPIRED) => RENEW,
            Fault::Silent(_) => "Check that its process is running and reachable over the network, and read the end of its log.",
            Fault::Isolated(_) => "Check that machine's network and firewall, and its log. Stop no other node meanwhile.",
            Fault::Starting(_) => {
                "It will serve clients as soon as it has caught up. If this persists, check what it is waiting for, and its log."
            }
            Fault::Stopping => "Stop no other node until it runs again and has caught up.",
            Fault::Refilling => {
                "This needs a quorum without this node: start any node that is down, and stop no others until it has finished."
            }
            Fault::WouldNotStart(obstacles) => return format!("Repair this before it stops: {}.", obstacles.join("; ")),
            Fault::Lagging(_) => {
                "Stop no other node until it has caught up. If this persists, check its disk, its CPU load and its links' bandwidth."
            }
            Fault::ClockOff(_) => "Correct that machine's clock, and keep it synchronized with NTP.",
            Fault::ArchiveFails(why) => return format!("Repair the archive's directory, or free space there: {why}."),
            Fault::ArchiveLow(_) => "Enlarge that disk, or lower `days` under [archive].",
            Fault::PasswordsIgnored(users) => {
                return format!(
                    "Update the config of {}, and restart the node. If the config is right, apply it with `ACL LOAD`, or for `default` \
                     with `CONFIG SET requirepass`. `ACL LIST` shows what is in effect.",
                    listed(users)
                );
            }
            Fault::SlowDisk(_) => {
                "`iostat -x 1` shows whether another program keeps it busy. Writes slow down when a majority of the disks are slow."
            }
            Fault::SlowLink(..) => {
                "If `ping` between the two machines is just as slow, fix the network. Otherwise check their CPU load."
            }
            Fault::Overloaded(_) => {
                "The cluster does as much as it can. `QUORATE CLIENTS` shows who sends the most. Send less, retry less often, or add nodes."
            }
            Fault::UnreadReplies(_) => "`omem` in that node's `CLIENT LIST` shows which. `CLIENT KILL ID` disconnects one.",
        }
        .into()
    }

    /// A few words for the node's row in a table. `None`: it isn't worth a place there.
    pub(super) fn label(&self) -> Option<String> {
        let label = match self {
            Fault::Sick(sick) | Fault::Impaired(sick) if sick.peer.is_none() => {
                let state = if sick.recovering { "recovering" } else { "sick" };
                return Some(format!("{state}{}", if sick.drained { ", drained" } else { "" }));
            }
            Fault::ClockOff(by) => return Some(format!("clock off by {by} s")),
            Fault::CertificateExpires(..) => "certificate expires soon",
            Fault::Stopping => "stopping",
            Fault::Lagging(_) => "lagging",
            Fault::MemoryLow(_) => "memory nearly full",
            Fault::DiskLow(_) => "disk nearly full",
            Fault::ArchiveLow(_) => "archive nearly full",
            Fault::Sick(_)
            | Fault::Impaired(_)
            | Fault::PasswordsIgnored(_)
            | Fault::SlowDisk(_)
            | Fault::SlowLink(..)
            | Fault::UnreadReplies(_) => return None,
            _ => self.weight().0,
        };
        Some(label.replace('_', " "))
    }
}

fn overloaded(node: &str, Overload { by, waiting, dropped }: &Overload) -> String {
    let by = listed(by);
    match dropped {
        0 => format!("{node} is overloaded by {by}: {waiting} requests wait"),
        _ => format!(
            "{node} is overloaded by {by}: {waiting} requests wait, and {dropped} were dropped because their clients gave up"
        ),
    }
}

fn days(count: u64) -> String {
    match count {
        1 => "a day".into(),
        _ => format!("{count} days"),
    }
}

/// "node 2", "nodes 2 and 3".
pub(super) fn nodes(ids: &[u64]) -> String {
    format!(
        "{} {}",
        if ids.len() == 1 { "node" } else { "nodes" },
        listed(ids)
    )
}

/// "a", "a and b", "a, b and c", "a, b, c, d and 5 more".
pub(super) fn listed<T: ToString>(names: &[T]) -> String {
    let mut shown: Vec<String> = names.iter().take(NAMES_MAX).map(ToString::to_string).collect();
    let last = if names.len() > NAMES_MAX {
        Some(format!("{} more", names.len() - NAMES_MAX))
    } else {
        shown.pop()
    };
    match last {
        Some(last) if shown.is_empty() => last,
        Some(last) => format!("{} and {last}", shown.join(", ")),
        None => String::new(),
    }
}

/// Names groups of a cluster that has so many in `all`. Shards come first, since they have the keys.
pub(super) fn groups(mut names: Vec<&str>, all: usize) -> String {
    if names.len() == all {
        return "all groups".into();
    }
    names.sort_by_key(|group| group.starts_with("coordinator"));
    listed(&names)
}

/// Says how many node failures a cluster can survive whose groups should have so many `replicas`.
#[must_use]
pub fn survival(replicas: u64, survives: u64) -> String {
    let failures = match survives {
        0 => "no node failure".into(),
        1 => "1 node failure".into(),
        more => format!("{more} node failures"),
    };
    match replicas {
        1 => format!(
            "With one replica of each key, the cluster can survive {failures}. With three nodes or more, run `quorate replicas set 3`."
        ),
        2 => "With 2 replicas of each key, the cluster serves only while both nodes run. Add a third node."
            .into(),
        _ if survives < replicas / 2 => format!(
            "Each key should have {replicas} replicas, but some are missing, so the cluster can survive {failures} right now."
        ),
        _ => format!("With {replicas} replicas of each key, the cluster can survive {failures} right now."),
    }
}
