//! The partial faults, and how the simulation causes them.

use std::time::Duration;

use rand::RngExt;

use crate::hosts::HUNG;
use crate::shape::one_of;
use crate::world::World;

/// A throttled node is paused for two thirds of each.
pub const PERIOD: Duration = Duration::from_millis(300);
/// The time from one crash of a loop to the next.
pub const LIFE: Duration = Duration::from_millis(4200);
pub const FLAP: Duration = Duration::from_secs(6);
pub const DROPOUT: Duration = Duration::from_millis(2400);
pub const SLOW_SYNC_MS: u64 = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ailment {
    CutLink,
    OneWayLink,
    SlowLink,
    LossyLink,
    /// All links of a node are cut but one. It needs five nodes.
    SeveralLinks,
    /// The same, and the remaining peer has cut links too, so that no relay helps.
    CutOff,
    /// All links of a node are slow.
    SlowNetwork,
    /// All links of a node take 30 ms for a round trip, which is no sickness.
    Distant,
    /// All links of a node are cut.
    Isolated,
    /// They are cut for [`DROPOUT`] of each [`FLAP`].
    Flapping,
    HungDisk,
    SlowDisk,
    Throttled,
    CrashLoop,
    AllDisksSlow,
    Nothing,
}

impl Ailment {
    /// Whether nobody is to blame for it.
    pub fn is_control(self) -> bool {
        matches!(self, Ailment::AllDisksSlow | Ailment::Nothing)
    }

    pub fn is_of_link(self) -> bool {
        !self.is_control() && self.cause().is_none()
    }

    /// Words of the sentence that names its node. `None`: no node is sick.
    pub fn cause(self) -> Option<&'static str> {
        match self {
            Ailment::CutOff => Some("no relay"),
            Ailment::SlowNetwork => Some("slow network"),
            Ailment::HungDisk => Some("stalled disk"),
            Ailment::SlowDisk => Some("slow disk"),
            Ailment::Throttled => Some("throttling"),
            Ailment::CrashLoop => Some("crash loop"),
            _ => None,
        }
    }
}

#[derive(Debug)]
pub struct Fault {
    pub ailment: Ailment,
    pub node: usize,
    /// The other ends of the links that it affects.
    pub peers: Vec<usize>,
}

impl World<'_> {
    /// Begins or ends a fault. Throttling, crashes and flapping are left to [`World::endure`].
    pub(super) fn set_fault(&mut self, fault: &Fault, is_on: bool) {
        let Fault { ailment, node, .. } = *fault;
        self.tell(&format!(
            "{ailment:?} at node {} {}",
            node + 1,
            if is_on { "begins" } else { "ends" }
        ));
        let ms = |slow| if is_on { slow } else { 1 };
        // 80 ms for a round trip, or for each way.
        let delay = ms(one_of(&mut self.rng, &[40, 80]));
        for &peer in &fault.peers {
            match ailment {
                Ailment::SlowLink | Ailment::SlowNetwork => self.set_delay(node, peer, delay),
                Ailment::Distant => self.set_delay(node, peer, ms(15)),
                Ailment::LossyLink => {
                    for (here, there) in [(node, peer), (peer, node)] {
                        let seed = is_on.then(|| self.rng.random());
                        self.hosts[here]
                            .paused_peers
                            .set_lossy(self.hosts[there].ip, seed);
                    }
                }
                _ if !is_on => self.mend_both(node, peer),
                Ailment::OneWayLink => self
                    .sim
                    .partition_oneway(self.hosts[node].ip, self.hosts[peer].ip),
                _ => self.cut_both(node, peer),
            }
        }
        match ailment {
            Ailment::HungDisk => self.slow_disk(node, ms(HUNG)),
            Ailment::SlowDisk => self.slow_disk(node, ms(SLOW_SYNC_MS)),
            Ailment::AllDisksSlow => {
                (0..self.hosts.len()).for_each(|node| self.slow_disk(node, ms(SLOW_SYNC_MS)));
            }
            _ => {}
        }
    }
}
