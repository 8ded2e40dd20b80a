//! Draws a run's parameters from its seed: the cluster's size, its delays, and which faults happen.

use std::path::PathBuf;

use quorate::config::{Config, Reads};
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::abandoned::Outage;
use crate::availability::Incident;
use crate::leases::Trial;
use crate::shape::Lists;
use crate::sick::{Ailment, Trouble};
use crate::unpublished::Publisher;
use crate::world::{ADMIN_PORT, CLIENT_PORT, NODES, PEER_PORT, address};

/// One run's parameters.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each turns one kind of fault on")]
pub struct Profile {
    pub shards: u16,
    pub coordinators: u16,
    pub clients: u64,
    pub lists: Lists,
    /// How long random faults go on.
    pub fault_ms: u64,
    /// Average time between two faults.
    pub pace_ms: u64,
    pub latency_ms: u64,
    pub flush_ms: u64,
    pub snapshot_log_bytes: u64,
    pub crashes: bool,
    pub partitions: bool,
    pub clocks: bool,
    pub disks: bool,
    pub reads: Reads,
    /// The nodes in the cluster's config file. Each has a replica of every group, except in [`Scenario::UsersCutOff`] and
    /// [`Scenario::Swarm`].
    pub founders: u16,
    /// Hosts that run no node at first.
    pub newcomers: u64,
    /// When nodes that are away are replaced on others. `None`: long after the run.
    pub replace_after_ms: Option<u64>,
    /// The release with which the nodes begin, counted from this one. If it is an earlier one, they are upgraded (`upgrading.rs`).
    pub first_release: i32,
    /// Whether a consumer follows a change feed (`feeds.rs`).
    pub feed: bool,
    /// Whether links may go through a third node. Otherwise a cut link keeps its two nodes apart, as most scenarios need.
    pub detours: bool,
    /// Whether scripts and interactive transactions prevail, and gateways without a replica copy hardly any value (`swarm.rs`).
    pub remote_values: bool,
    /// Whether a node admits only one request of each kind at a time (`overload.rs`).
    pub narrow_gates: bool,
    pub scenario: Scenario,
}

/// A run's faults: random ones, or a staged sequence that random faults would hardly ever produce.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// Random crashes, partitions, clock jumps and disk faults.
    RandomFaults,
    /// The seed draws the workload, the features and the kinds of faults (`swarm.rs`). `combines`: most features are on, instead of few.
    /// `is_aged`: some bounds are tiny.
    Swarm { combines: bool, is_aged: bool },
    /// Log entries are counted without and with the feature that has this place in the table (`rounds.rs`).
    Rounds(usize),
    /// Many clients write the same keys, in the mixture of ways that has this place in the table (`contention.rs`).
    Contention(usize),
    /// Clients give up on writes, and send newer ones (`abandoned.rs`).
    Abandoned(Outage),
    /// A node's clock is ahead by so many milliseconds (`skewed.rs`).
    Skewed(i64),
    /// Transactions over all shards use keys that expire together (`simultaneous.rs`).
    Simultaneous,
    /// Some of the keys of a read are always locked (`busy.rs`).
    Busy,
    /// Clients that time out and retry ask for too much (`overload.rs`).
    Overload { is_proxied: bool },
    /// Scripts of all nodes use the same keys, beside short faults (`crowding.rs`).
    Crowding,
    /// Clients send only pipelines, while nodes reach some shards late or not at all (`pipelines.rs`).
    Pipelining,
    /// Scripts publish messages, while links are held up (`messages.rs`).
    Publishing,
    /// A leader crashes between a commit and its message (`unpublished.rs`).
    Unpublished(Publisher),
    /// A coordinator's next leader publishes what the last one has published (`unpublished.rs`).
    Republished,
    /// Writes try to take the elements of blocked clients (`blocked.rs`).
    Blocked,
    /// A node crashes while its clients pop jobs (`redelivery.rs`).
    Redelivery,
    /// Workers, proxies and nodes fail at each point of a blocking pop (`receipts.rs`).
    Receipts,
    /// Scripts read keys that keep expiring (`expiring.rs`).
    Expiring,
    /// Nodes hear nothing while their own messages arrive (`unanswered.rs`).
    Unanswered,
    /// Clients have resumable connections, which are cut beside random faults (`resuming.rs`).
    Resuming,
    /// Applications share the proxy, whose links break while nodes pause and slots move (`proxied.rs`).
    Proxied,
    /// Resumable connections quit while copies of their steps are on their way (`closing.rs`).
    Closing,
    /// Nodes stand still for a while (`pauses.rs`).
    Pausing,
    /// A single fault may cost only so much time, or no election (`availability.rs`).
    Available(Incident),
    /// Partial faults stay, and the cluster has to work around them (`sick.rs`).
    Sick([Ailment; 2]),
    /// Leaders and replicas have to find better places (`sick/placement.rs`).
    Placement(Trouble),
    /// In a cluster with these zones and faults, all is stopped that may be (`sick/sparing.rs`).
    Sparing(&'static str, [Ailment; 2]),
    /// Single connections between nodes stall or break (`connections.rs`).
    Connections,
    /// All nodes read under leases, while faults last about as long as a lease (`leases.rs`).
    Leasing(Trial),
    /// A leader is replaced while it still has a lease (`usurp.rs`).
    Usurped,
    /// A node loses power before its vote or its entries are on disk (`amnesia.rs`).
    Amnesia,
    /// A leader receives answers only after the next election (`late.rs`).
    Late,
    /// A node is away until the others have purged the log entries that it lacks (`away.rs`).
    Away,
    /// Nodes join, leave and are lost, beside random faults (`moving.rs`).
    Moving,
    /// An old leader still reaches a node that was replaced (`strays.rs`).
    Strayed,
    /// An old leader still reaches a learner (`strays.rs`).
    Learning,
    /// An old leader reaches a replica that has come back to its node (`strays.rs`).
    Returned,
    /// An old leader reaches only a node that has lost its disk (`emptied.rs`).
    Revived,
    /// A node loses its disk while a candidate that it has voted for waits for another vote (`emptied.rs`).
    Candidate,
    /// As [`Scenario::Returned`], but the node has lost its disk in between (`strays.rs`).
    ReturnedEmptied,
    /// One node becomes five, the number of replicas changes, and bits flip (`growing.rs`).
    Growing,
    /// An orchestrator changes nodes as fast as the probes allow.
    Orchestrated,
    /// The orchestrator restores old volumes and empties majorities while nodes are down.
    Outages,
    /// The first node creates a new cluster while the others are down.
    Claimed,
    /// Machines go silent, volumes are copied, and a second cluster reuses an address (`neighbours.rs`).
    Neighbours { token: bool },
    /// Nodes with a quorum of a shard are cut off from the first coordinator (`growing.rs`).
    UsersCutOff,
    /// A node is paused or cut off while the first password is set (`first_password.rs`).
    FirstPassword { pauses: bool },
    /// Passwords are changed by commands and in configs, while nodes restart (`credentials.rs`).
    Credentials,
    /// A majority is given up by `quorate recover`, and returns (`recovery.rs`).
    Recovered,
    /// The number of shards changes, beside random faults (`spreading.rs`).
    Spreading,
    /// The cluster chooses its number of shards (`sharding.rs`).
    Sharding,
    /// Nodes in these zones die, leave and join while memory is short (`room.rs`).
    Room(&'static str),
}

impl Scenario {
    /// The zone of each node, if they have any.
    fn zones(self) -> &'static str {
        match self {
            Scenario::Placement(trouble) => trouble.zones(),
            Scenario::Sparing(zones, _) | Scenario::Room(zones) => zones,
            _ => "",
        }
    }
}

pub fn draw_reads(rng: &mut SmallRng) -> Reads {
    match rng.random_range(0.0..1.0) {
        ..0.1 => Reads::Lease,
        ..0.5 => Reads::Local,
        _ => Reads::Index,
    }
}

impl Profile {
    pub fn draw(rng: &mut SmallRng) -> Profile {
        let drawn = Profile {
            shards: rng.random_range(1..=4),
            coordinators: rng.random_range(1..=3),
            clients: rng.random_range(2..=5),
            lists: Lists::default(),
            fault_ms: rng.random_range(3000..12_000),
            pace_ms: rng.random_range(300..3000),
            latency_ms: [1, 5, 40][rng.random_range(0..3)],
            flush_ms: [1, 3, 30][rng.random_range(0..3)],
            snapshot_log_bytes: [2 << 10, 8 << 10, 64 << 10][rng.random_range(0..3)],
            crashes: rng.random_bool(0.8),
            partitions: rng.random_bool(0.7),
            clocks: rng.random_bool(0.5),
            disks: rng.random_bool(0.3),
            reads: draw_reads(rng),
            founders: u16::try_from(NODES).expect("few nodes"),
            newcomers: 0,
            replace_after_ms: None,
            first_release: 0,
            feed: false,
            detours: false,
            remote_values: false,
            narrow_gates: false,
            scenario: match rng.random_range(0..16) {
                0 | 1 => Scenario::Usurped,
                2 => Scenario::Amnesia,
                3 => Scenario::Late,
                4 => Scenario::Away,
                _ => Scenario::RandomFaults,
            },
        };
        let quick = Profile {
            shards: 1,
            clients: 0,
            latency_ms: 1,
            flush_ms: 1,
            reads: Reads::Local,
            ..drawn.clone()
        };
        match drawn.scenario {
            Scenario::Usurped => quick,
            Scenario::Amnesia => Profile {
                reads: drawn.reads,
                ..quick
            },
            Scenario::Away => Profile {
                reads: drawn.reads,
                snapshot_log_bytes: 2 << 10,
                ..quick
            },
            // Slow enough that there is always a message in flight.
            Scenario::Late => Profile {
                reads: drawn.reads,
                latency_ms: drawn.latency_ms.clamp(3, 20),
                ..quick
            },
            _ => drawn,
        }
    }

    /// Draws a run in which the number of shards changes.
    pub fn draw_shards(_: u64, rng: &mut SmallRng) -> Profile {
        let drawn = Profile::draw(rng);
        Profile {
            shards: rng.random_range(1..=3),
            clients: 3,
            fault_ms: rng.random_range(10_000..16_000),
            pace_ms: rng.random_range(300..1500),
            latency_ms: [1, 5, 20][rng.random_range(0..3)],
            flush_ms: [1, 3, 10][rng.random_range(0..3)],
            disks: false,
            scenario: Scenario::Spreading,
            ..drawn
        }
    }

    /// Draws a run with a change feed. The seed chooses whether slots move, members change, or neither.
    pub fn draw_feeds(seed: u64, rng: &mut SmallRng) -> Profile {
        let drawn = match seed % 4 {
            0 | 2 => Profile::draw_shards(seed, rng),
            1 => Profile {
                shards: rng.random_range(2..=4),
                clients: 5,
                disks: rng.random_bool(0.3),
                scenario: Scenario::RandomFaults,
                ..Profile::draw_shards(seed, rng)
            },
            _ => Profile::draw_members(seed, rng),
        };
        Profile { feed: true, ..drawn }
    }

    /// Draws a run in which scripts of all nodes use the same keys.
    pub fn draw_scripts(_: u64, rng: &mut SmallRng) -> Profile {
        let drawn = Profile::draw(rng);
        Profile {
            clients: rng.random_range(5..=8),
            fault_ms: rng.random_range(5000..8000),
            pace_ms: rng.random_range(300..800),
            latency_ms: [1, 5, 20][rng.random_range(0..3)],
            flush_ms: [1, 3, 10][rng.random_range(0..3)],
            snapshot_log_bytes: 64 << 10,
            scenario: Scenario::Crowding,
            ..drawn
        }
    }

    /// Draws a run in which writes are executed without an answer.
    pub fn draw_unanswered(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            latency_ms: 20,
            scenario: Scenario::Unanswered,
            ..Profile::draw_scripts(seed, rng)
        }
    }

    /// The same with so many clients, and with replies that come so close together, that their writes share bundles and are joined.
    pub fn draw_unanswered_together(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            shards: 1,
            clients: 30,
            latency_ms: 1,
            flush_ms: 40,
            ..Profile::draw_unanswered(seed, rng)
        }
    }

    /// Draws a run in which scripts publish messages.
    pub fn draw_messages(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            clients: 7,
            scenario: Scenario::Publishing,
            ..Profile::draw_scripts(seed, rng)
        }
    }

    /// Draws a run in which a leader crashes before it has published. The seed chooses which.
    pub fn draw_unpublished(seed: u64, rng: &mut SmallRng) -> Profile {
        let publishers = [Publisher::Shard, Publisher::Coordinator, Publisher::LeavingShard];
        Profile {
            shards: 4,
            coordinators: 3,
            clients: 0,
            latency_ms: 1,
            flush_ms: 1,
            scenario: Scenario::Unpublished(publishers[(seed % 3) as usize]),
            ..Profile::draw_scripts(seed, rng)
        }
    }

    pub fn draw_republished(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Republished,
            ..Profile::draw_unpublished(seed, rng)
        }
    }

    /// Draws a run with blocked clients.
    pub fn draw_blocked(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Blocked,
            latency_ms: rng.random_range(1..4),
            ..Profile::draw_unpublished(seed, rng)
        }
    }

    /// Draws a run with workers whose node crashes.
    pub fn draw_redelivery(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Redelivery,
            ..Profile::draw_blocked(seed, rng)
        }
    }

    /// Draws a run with keys that keep expiring.
    pub fn draw_expiring(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Expiring,
            ..Profile::draw_blocked(seed, rng)
        }
    }

    /// Draws a run in which nodes are upgraded while members change at random.
    pub fn draw_releases(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            // A cluster that the last release never finalized still has the rules of the one before.
            first_release: if seed % 2 == 1 { -2 } else { -1 },
            clients: 3,
            pace_ms: rng.random_range(300..700),
            ..Profile::draw_members(7, rng)
        }
    }

    /// Draws a run in which a node loses its disk. The seed chooses the scenario.
    pub fn draw_emptied(seed: u64, rng: &mut SmallRng) -> Profile {
        let staged = Profile::draw_members(2, rng);
        match seed % 3 {
            0 => Profile {
                reads: draw_reads(rng),
                newcomers: 0,
                scenario: Scenario::Revived,
                ..staged
            },
            1 => Profile {
                founders: 5,
                // So that each node leads one group.
                shards: 4,
                newcomers: 0,
                scenario: Scenario::Candidate,
                ..staged
            },
            _ => Profile {
                scenario: Scenario::ReturnedEmptied,
                ..staged
            },
        }
    }

    /// Draws a run of `growing.rs`. The seed chooses the scenario.
    pub fn draw_growing(seed: u64, rng: &mut SmallRng) -> Profile {
        if seed.is_multiple_of(8) {
            return Profile {
                founders: 5,
                shards: 4,
                newcomers: 0,
                scenario: Scenario::UsersCutOff,
                ..Profile::draw_members(0, rng)
            };
        }
        Profile {
            founders: 1,
            newcomers: 4,
            fault_ms: rng.random_range(1000..3000),
            snapshot_log_bytes: 2 << 10,
            replace_after_ms: None,
            scenario: Scenario::Growing,
            ..Profile::draw_members(7, rng)
        }
    }

    /// Draws a run in which the cluster's members change. The seed chooses the scenario, so that a few seeds have them all.
    pub fn draw_members(seed: u64, rng: &mut SmallRng) -> Profile {
        let drawn = Profile::draw(rng);
        let scenario = match seed % 8 {
            0 => Scenario::Strayed,
            1 => Scenario::Learning,
            2 => Scenario::Returned,
            _ => Scenario::Moving,
        };
        if scenario == Scenario::Moving {
            return Profile {
                shards: rng.random_range(1..=3),
                coordinators: rng.random_range(1..=2),
                clients: 2,
                fault_ms: rng.random_range(12_000..20_000),
                pace_ms: rng.random_range(300..1200),
                latency_ms: [1, 5, 20][rng.random_range(0..3)],
                flush_ms: [1, 3, 10][rng.random_range(0..3)],
                snapshot_log_bytes: [2 << 10, 8 << 10, 64 << 10][rng.random_range(0..3)],
                disks: false,
                reads: draw_reads(rng),
                newcomers: 2,
                replace_after_ms: Some(4000),
                scenario,
                ..drawn
            };
        }
        Profile {
            shards: 1,
            // So the map's group and the shard have different preferred leaders.
            coordinators: 1,
            clients: 0,
            latency_ms: 1,
            flush_ms: 1,
            snapshot_log_bytes: 64 << 10,
            // A lease ends before another leader is elected, so an old leader has to ask.
            reads: Reads::Index,
            newcomers: 1,
            scenario,
            ..drawn
        }
    }
}

pub fn config(profile: &Profile) -> Config {
    let nodes = profile.founders;
    let mut config = Config::dev(nodes, profile.shards, 1, PathBuf::from("unused")).expect("a valid config");
    if !matches!(
        profile.scenario,
        Scenario::UsersCutOff
            | Scenario::Proxied
            | Scenario::Room(_)
            | Scenario::Swarm { .. }
            | Scenario::Placement(Trouble::TwoSickNodes)
    ) {
        config.cluster.replication = nodes.into();
    }
    config.cluster.coordinators = profile.coordinators;
    config.cluster.virtual_nodes = 16;
    config.access.protected_mode = false;
    config.cluster.reads = profile.reads;
    config.limits.snapshot_log_bytes = profile.snapshot_log_bytes;
    config.timeouts.request_ms = 4000;
    config.timeouts.txn_ms = 2000;
    config.timeouts.recovery_ms = 500;
    config.timeouts.digest_ms = 300;
    config.timeouts.hibernate_ms = 300;
    if let Some(ms) = profile.replace_after_ms {
        config.timeouts.replace_after_ms = ms;
    }
    if matches!(
        profile.scenario,
        Scenario::Sick(_)
            | Scenario::Placement(_)
            | Scenario::Sparing(..)
            | Scenario::Orchestrated
            | Scenario::Outages
            | Scenario::Neighbours { .. }
            | Scenario::Sharding
            | Scenario::Room(_)
    ) {
        // These runs are long, and digests take time to simulate.
        config.timeouts.digest_ms = 3000;
    }
    if matches!(profile.scenario, Scenario::Rounds(_) | Scenario::Contention(_)) {
        // Only the requests shall cause log entries.
        config.timeouts.digest_ms = 10_000;
    }
    if profile.scenario == Scenario::Sharding {
        config.timeouts.relieve_after_ms = 1500;
        config.nodes.iter_mut().for_each(|node| node.threads = 6);
    }
    if matches!(
        profile.scenario,
        Scenario::Orchestrated | Scenario::Outages | Scenario::Neighbours { .. } | Scenario::Recovered
    ) {
        // Its nodes start as those of `quorate server` do.
        config.is_dev = false;
    }
    if profile.scenario == (Scenario::Neighbours { token: true }) {
        config.cluster.token = "first".into();
    }
    if profile.scenario == Scenario::Late {
        // Well below the time after which a silent link counts as broken.
        config.timeouts.heartbeat_ms = 50;
        config.timeouts.election_min_ms = 200;
        config.timeouts.election_max_ms = 300;
    }
    if profile.scenario == Scenario::Candidate {
        // A candidate waits for votes as long as a link may be silent.
        config.timeouts.election_min_ms = 1500;
        config.timeouts.election_max_ms = 2000;
    }
    let mut zones = profile.scenario.zones().chars();
    for node in &mut config.nodes {
        node.zone = zones.next().filter(|zone| *zone != '-').map(String::from);
        node.client = address(node.id, CLIENT_PORT);
        node.peer = address(node.id, PEER_PORT);
        node.admin = address(node.id, ADMIN_PORT);
    }
    config
}
