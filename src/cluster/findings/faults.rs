//! What is wrong with each node, how bad that is, and what the node is still good for.

use std::collections::BTreeMap;

use super::Severity;
use super::facts::{Contact, Member, NodeFacts};
use crate::health::{ArchiveStatus, MemoryStatus, Overload, Report, SickStatus};
use quorate_base::NodeId;

pub(super) const DAY_S: i64 = 86_400;
/// Certificates that expire within this time are reported.
const SOON_S: i64 = 14 * DAY_S;
/// Unread replies are reported from 128 MiB on: twice the largest value, which a client needs a moment to read.
const UNREAD_MIB: u64 = 128;
/// Memory is reported when keys that may not be evicted take so much of it.
const MEMORY_PERCENT: u64 = 90;
/// An archive is reported if its disk fills up within so many days.
const ARCHIVE_DAYS: u64 = 3;
/// Each start takes a moment to catch up.
const CATCHES_UP_S: u64 = 10;

/// The worst comes first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// One of its replicas is halted at a log entry, as this sentence says.
    Halted(String),
    /// Writes are refused, because no keys may be evicted. One such node is enough: a shard follows the tightest limit among its nodes.
    MemoryFull,
    DiskFull,
    /// With the certificate's name, if it is a CA's.
    CertificateExpired(Option<String>),
    Sick(SickStatus),
    /// It runs, but reaches no majority: it has no link to these nodes, which run too.
    Isolated(Vec<NodeId>),
    /// It doesn't answer, for this reason.
    Silent(String),
    /// It is starting, and waits for this.
    Starting(String),
    Stopping,
    /// One of its replicas is still replaying its log, as this sentence says.
    Replaying(String),
    /// It has lost its data, and gets it from the others.
    Refilling,
    /// It has been catching up for so many seconds.
    CatchingUp(u64),
    /// It would not start again with its data, as these sentences say.
    WouldNotStart(Vec<String>),
    Overloaded(Overload),
    /// It lacks committed entries of groups that these nodes lead.
    Lagging(Vec<NodeId>),
    /// Its clock is ahead by so many seconds (negative: behind).
    ClockOff(i64),
    /// One of its links is relayed, or it is recovering from a sickness.
    Impaired(SickStatus),
    /// Keys that may not be evicted take so many percent of its memory.
    MemoryLow(u64),
    /// The MiB that are left before it refuses writes.
    DiskLow(u64),
    ArchiveFails(String),
    /// The disk of its archive fills up within so many days.
    ArchiveLow(u64),
    /// The passwords of these users in its config are not in effect.
    PasswordsIgnored(Vec<String>),
    /// Its disk needs at least so many milliseconds for a sync.
    SlowDisk(u64),
    /// Its round trips to this peer take at least so many milliseconds.
    SlowLink(NodeId, u64),
    /// The MiB of replies that wait for clients to take them.
    UnreadReplies(u64),
    /// Within so many days.
    CertificateExpires(i64, Option<String>),
}

/// What the cluster can expect of a node. The best comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    Fit,
    /// It has all that a failover needs, but writes would wait for it.
    Behind,
    /// It may take part in quorums, but nothing can be built on that.
    Unfit,
}

impl Fault {
    /// Its name for programs, its severity, and the standing of a node with it.
    pub(super) fn weight(&self) -> (&str, Severity, Standing) {
        use Severity::{Danger, Outage, Warning};
        use Standing::{Behind, Fit, Unfit};
        match self {
            Fault::Halted(_) => ("halted", Danger, Unfit),
            Fault::MemoryFull => ("memory_full", Outage, Fit),
            Fault::DiskFull => ("disk_full", Danger, Unfit),
            Fault::CertificateExpired(_) => ("certificate_expired", Danger, Unfit),
            Fault::Sick(sick) if sick.is_only_slow() => (&sick.cause, Warning, Unfit),
            Fault::Sick(sick) => (&sick.cause, Danger, Unfit),
            Fault::Isolated(_) => ("isolated", Danger, Unfit),
            Fault::Silent(_) => ("silent", Danger, Unfit),
            Fault::Starting(_) => ("starting", Danger, Unfit),
            Fault::Stopping => ("stopping", Danger, Unfit),
            Fault::Replaying(_) => ("replaying", Danger, Unfit),
            Fault::Refilling => ("refilling", Danger, Unfit),
            Fault::CatchingUp(_) => ("catching_up", Danger, Behind),
            // Its next crash is the loss of its replicas, and what it acknowledges may be on no disk.
            Fault::WouldNotStart(_) => ("would_not_start", Danger, Unfit),
            Fault::Overloaded(_) => ("overloaded", Warning, Fit),
            Fault::Lagging(_) => ("lagging", Warning, Behind),
            Fault::ClockOff(_) => ("clock_off", Warning, Fit),
            Fault::Impaired(link) if link.peer.is_some() => ("link_relayed", Warning, Fit),
            Fault::Impaired(_) => ("recovering", Warning, Unfit),
            Fault::MemoryLow(_) => ("memory_low", Warning, Fit),
            Fault::DiskLow(_) => ("disk_low", Warning, Fit),
            Fault::ArchiveFails(_) => ("archive_fails", Warning, Fit),
            Fault::ArchiveLow(_) => ("archive_low", Warning, Fit),
            Fault::PasswordsIgnored(_) => ("passwords_ignored", Warning, Fit),
            Fault::SlowDisk(_) => ("slow_syncs", Warning, Fit),
            Fault::SlowLink(..) => ("slow_round_trips", Warning, Fit),
            Fault::UnreadReplies(_) => ("replies_unread", Warning, Fit),
            Fault::CertificateExpires(..) => ("certificate_expires", Warning, Fit),
        }
    }

    /// Whether the node could not come back after a stop.
    pub(super) fn prevents_restart(&self) -> bool {
        matches!(self, Fault::WouldNotStart(_) | Fault::CertificateExpired(_))
    }

    fn of_sickness(sick: &SickStatus) -> Fault {
        if sick.recovering || sick.peer.is_some() {
            return Fault::Impaired(sick.clone());
        }
        Fault::Sick(sick.clone())
    }
}

/// The faults of all nodes, each node's worst first.
pub(super) fn of_nodes(facts: &NodeFacts) -> BTreeMap<NodeId, Vec<Fault>> {
    let of_node = |(&id, member): (&NodeId, &Member)| {
        let mut faults = match &member.contact {
            Contact::Silent(why) => vec![Fault::Silent(why.clone())],
            Contact::Starting(why) => vec![Fault::Starting(why.clone())],
            Contact::Unresponsive => vec![Fault::Silent(
                "it is connected, but hangs or loads its data".into(),
            )],
            Contact::Answers | Contact::Late | Contact::Returning => Vec::new(),
        };
        // Once it is silent, that is all there is to say.
        if member.report.stopping && faults.is_empty() {
            faults.push(Fault::Stopping);
        }
        faults.extend(of_report(&member.report));
        faults.extend(isolation(facts, id, member));
        let own = facts.sick.iter().filter(|sick| sick.node == id);
        faults.extend(own.map(Fault::of_sickness));
        faults.retain(|fault| !is_symptom(facts, id, fault));
        // Whatever else keeps it out of quorums explains its lag.
        if standing(member, &faults) == Standing::Fit {
            faults.extend(lag(facts, id));
        }
        faults.sort();
        (id, faults)
    };
    facts.members.iter().map(of_node).collect()
}

pub(super) fn standing(member: &Member, faults: &[Fault]) -> Standing {
    let is_behind = member.contact != Contact::Answers || member.report.catching_up;
    let least = if is_behind {
        Standing::Behind
    } else {
        Standing::Fit
    };
    faults
        .iter()
        .map(|fault| fault.weight().2)
        .fold(least, Standing::max)
}

/// A node whose peers are down isn't to blame, nor is one that is still making its first links.
fn isolation(facts: &NodeFacts, id: NodeId, member: &Member) -> Option<Fault> {
    let linked = member.report.connected.as_ref()?;
    let is_minority = (linked.len() + 1) * 2 <= facts.members.len();
    if !is_minority || member.report.catching_up {
        return None;
    }
    let running = facts.members.iter().filter(|(_, peer)| peer.runs());
    let unlinked = running.map(|(&peer, _)| peer);
    let unlinked: Vec<NodeId> = unlinked
        .filter(|peer| *peer != id && !linked.contains(peer))
        .collect();
    (!unlinked.is_empty()).then_some(Fault::Isolated(unlinked))
}

/// A leader that doesn't answer or is isolated has probably been replaced, and what it says of its followers is out of date.
fn lag(facts: &NodeFacts, id: NodeId) -> Option<Fault> {
    let says_so = |(leader, it): &(&NodeId, &Member)| {
        it.report.lagging.contains(&id) && it.runs() && isolation(facts, **leader, it).is_none()
    };
    let leaders: Vec<NodeId> = facts
        .members
        .iter()
        .filter(says_so)
        .map(|(&leader, _)| leader)
        .collect();
    (!leaders.is_empty()).then_some(Fault::Lagging(leaders))
}

/// Whether a sickness or an overload explains this fault of a node.
fn is_symptom(facts: &NodeFacts, id: NodeId, fault: &Fault) -> bool {
    let mut all = facts.sick.iter();
    match fault {
        Fault::SlowDisk(_) => all.any(|sick| sick.explains_disk(id)),
        // A node's work runs on its peers too, and a round trip includes the waits for their threads.
        Fault::SlowLink(peer, _) => {
            all.any(|sick| sick.explains_link(id, *peer))
                || facts
                    .members
                    .values()
                    .any(|member| member.runs() && member.report.overload.is_some())
        }
        _ => false,
    }
}

pub(super) fn of_report(report: &Report) -> Vec<Fault> {
    let (disk, slow) = (&report.disk, &report.slow);
    let listed = |all: &[String]| (!all.is_empty()).then(|| all.to_vec());
    let is_late = report.catching_up && report.uptime_s >= CATCHES_UP_S;
    let is_explained = report.refilling || !report.halted.is_empty() || !report.replaying.is_empty();
    let is_disk_low = !disk.refuses && disk.free < disk.reserve.saturating_mul(2);
    let unread_mib = report.unread_replies >> 20;
    let single = [
        of_memory(&report.memory),
        disk.refuses.then_some(Fault::DiskFull),
        is_disk_low.then(|| Fault::DiskLow(disk.free.saturating_sub(disk.reserve) >> 20)),
        report.archive.as_ref().and_then(of_archive),
        report.clock_off_s.map(Fault::ClockOff),
        report.refilling.then_some(Fault::Refilling),
        (is_late && !is_explained).then_some(Fault::CatchingUp(report.uptime_s)),
        listed(&report.start_obstacles).map(Fault::WouldNotStart),
        listed(&report.ignored_passwords).map(Fault::PasswordsIgnored),
        of_certificate(report),
        (unread_mib >= UNREAD_MIB).then_some(Fault::UnreadReplies(unread_mib)),
        report.overload.clone().map(Fault::Overloaded),
        slow.sync_ms.map(Fault::SlowDisk),
    ];
    let mut faults: Vec<Fault> = single.into_iter().flatten().collect();
    faults.extend(report.halted.iter().cloned().map(Fault::Halted));
    faults.extend(report.replaying.iter().cloned().map(Fault::Replaying));
    faults.extend(
        slow.round_trip_ms
            .iter()
            .map(|(&peer, &ms)| Fault::SlowLink(peer, ms)),
    );
    faults
}

/// A cache that evicts keys is meant to be full.
fn of_memory(memory: &MemoryStatus) -> Option<Fault> {
    if memory.refuses {
        return Some(Fault::MemoryFull);
    }
    let limits = [Some(memory.limit), memory.machine_limit].into_iter().flatten();
    let percent = memory.protected.saturating_mul(100) / limits.filter(|&limit| limit > 0).min()?;
    (percent >= MEMORY_PERCENT).then_some(Fault::MemoryLow(percent.min(100)))
}

fn of_archive(archive: &ArchiveStatus) -> Option<Fault> {
    if let Some(why) = &archive.failure {
        return Some(Fault::ArchiveFails(why.clone()));
    }
    let days = archive.free.checked_div(archive.growth_per_day)? + 1;
    (days <= ARCHIVE_DAYS && archive.growth_left > archive.free).then_some(Fault::ArchiveLow(days))
}

fn of_certificate(report: &Report) -> Option<Fault> {
    let (left_s, name) = (report.certificate_expires_s?, report.expiring_certificate.clone());
    if left_s <= 0 {
        return Some(Fault::CertificateExpired(name));
    }
    (left_s <= SOON_S).then(|| Fault::CertificateExpires((left_s + DAY_S - 1) / DAY_S, name))
}
