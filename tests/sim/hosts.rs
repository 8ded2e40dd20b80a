//! A simulated machine: its disk, its clock, and the program on it.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate::cluster::Env;
use quorate::host::{Clock, Uptime};
use quorate::storage::{Disk, Flusher};
use tokio::sync::watch;

use crate::disk::SimDisk;
use crate::net::{PausedPeers, SimNetwork};
use crate::process::{Program, Runs};
use crate::profile::{Profile, Scenario};
use crate::world::address;

/// Where wall clocks start: a day in 2026, in milliseconds since 1970.
pub const EPOCH_MS: i64 = 1_780_000_000_000;
/// As [`Host::flush_ms`]: no sync ends until that is changed.
pub const HUNG: u64 = u64::MAX;

/// The machine of one node, and the handles by which the test disturbs it.
pub struct Host {
    pub ip: IpAddr,
    pub runs: Rc<Cell<Runs>>,
    /// Runs instead, from the next start on.
    pub program: Rc<RefCell<Option<Program>>>,
    /// Its node has ended because it was removed from the cluster.
    pub removed: Rc<Cell<bool>>,
    /// By how many releases its node is ahead from its next start on.
    pub release: Rc<Cell<i32>>,
    pub disk: SimDisk,
    /// How far its wall clock is ahead, in milliseconds.
    pub offset_ms: Arc<AtomicI64>,
    /// How much too fast its wall clock runs, in parts per million.
    pub drift_ppm: Arc<AtomicI64>,
    pub uptime: DriftingClock,
    pub flush_ms: Arc<AtomicU64>,
    /// With short fragments, other messages overtake most appends. With long ones, appends overlap.
    pub fragment_bytes: usize,
    pub paused_peers: PausedPeers,
    detours: bool,
    scenario: Scenario,
    /// The share of the time in which its threads seem to work.
    busy_percent: u32,
    /// Its disk fails, so the node may end by itself.
    pub may_end: Arc<AtomicBool>,
    /// Its node may find its volume outdated.
    pub has_old_volume: bool,
    pub up: bool,
    /// The runtime of its current process.
    pub runtime: Rc<Cell<Option<tokio::runtime::Id>>>,
    pub ready: Rc<RefCell<Option<watch::Receiver<bool>>>>,
}

/// The clock by which a node counts its leases. Its promises follow the simulation's time.
#[derive(Clone, Default)]
pub struct DriftingClock(Arc<Mutex<Drift>>);

#[derive(Default)]
struct Drift {
    /// The simulation's time at the last reading, and this clock's.
    read: (Duration, Duration),
    /// How much too fast it runs, as a fraction.
    rate: f64,
}

impl DriftingClock {
    /// The rates of a clock that is up to a tenth off, as seen from another such clock.
    pub const RATES: [f64; 3] = [0.9 / 1.1 - 1.0, 0.0, 1.1 / 0.9 - 1.0];

    pub fn set_rate(&self, rate: f64) {
        self.0.lock().rate = rate;
    }

    fn now(&self) -> Duration {
        let (mut drift, now) = (self.0.lock(), turmoil::sim_elapsed().unwrap_or_default());
        let (then, shown) = drift.read;
        drift.read = (
            now.max(then),
            shown + now.saturating_sub(then).mul_f64(1.0 + drift.rate),
        );
        drift.read.1
    }
}

/// Drives the flusher as its thread would, but syncs each frame only `flush_ms` after writing it.
async fn flush(mut flusher: Flusher, flush_ms: Arc<AtomicU64>) {
    loop {
        if flusher.write_waiting() {
            while flush_ms.load(Ordering::Relaxed) == HUNG {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            tokio::time::sleep(Duration::from_millis(flush_ms.load(Ordering::Relaxed))).await;
            flusher.sync_written();
        } else {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

impl Host {
    pub fn new(node: u64, seed: u64, profile: &Profile) -> Host {
        let runs = if node <= u64::from(profile.founders) {
            Runs::Founder
        } else {
            Runs::Nothing
        };
        Host {
            ip: address(node, 0).ip(),
            runs: Rc::new(Cell::new(runs)),
            program: Rc::default(),
            removed: Rc::default(),
            release: Rc::new(Cell::new(profile.first_release)),
            disk: SimDisk::new(node, seed),
            offset_ms: Arc::default(),
            drift_ppm: Arc::default(),
            uptime: DriftingClock::default(),
            fragment_bytes: if seed.is_multiple_of(2)
                && !matches!(
                    profile.scenario,
                    Scenario::Leasing(_) | Scenario::Sharding | Scenario::Room(_)
                ) {
                200
            } else {
                8000
            },
            flush_ms: Arc::new(AtomicU64::new(profile.flush_ms)),
            paused_peers: PausedPeers::default(),
            detours: profile.detours,
            scenario: profile.scenario,
            busy_percent: if profile.scenario == Scenario::Sharding {
                50
            } else {
                0
            },
            may_end: Arc::default(),
            has_old_volume: false,
            up: true,
            runtime: Rc::default(),
            ready: Rc::default(),
        }
    }

    /// Whether its node is ready, or it has none.
    pub fn is_as_it_should(&self) -> bool {
        let ready = || self.ready.borrow().as_ref().is_some_and(|ready| *ready.borrow());
        self.runs.get() == Runs::Nothing || self.removed.get() || ready()
    }

    pub fn env(&self) -> Env {
        let (offset, drift) = (Arc::clone(&self.offset_ms), Arc::clone(&self.drift_ppm));
        let clock: Clock = Arc::new(move || {
            let elapsed = turmoil::sim_elapsed().map_or(0, |at| at.as_micros() as i64);
            let ms = elapsed * (1_000_000 + drift.load(Ordering::Relaxed)) / 1_000_000_000;
            u64::try_from(EPOCH_MS + ms + offset.load(Ordering::Relaxed)).unwrap_or(0)
        });
        let uptime = self.uptime.clone();
        let uptime: Uptime = Arc::new(move || uptime.now());
        let (disk, flush_ms) = (self.disk.clone(), Arc::clone(&self.flush_ms));
        let busy_percent = self.busy_percent;
        Env {
            clock,
            uptime,
            network: Arc::new(SimNetwork {
                paused_peers: self.paused_peers.clone(),
                fragment_bytes: self.fragment_bytes,
                detours: self.detours,
                is_exposed: self.scenario == Scenario::Credentials,
            }),
            open_disk: Arc::new(move || {
                let disk: Arc<dyn Disk> = Arc::new(disk.clone());
                Ok(disk)
            }),
            look_at_memory: Arc::new(|| None),
            check_config: None,
            busy_time: Arc::new(move || turmoil::sim_elapsed().unwrap_or_default() * busy_percent / 100),
            start_flusher: Arc::new(move |flusher| {
                quorate::host::spawn(flush(flusher, Arc::clone(&flush_ms)));
                Ok(None)
            }),
        }
    }
}
