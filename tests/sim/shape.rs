//! The shape of a workload: which lists there are ([`Lists`]), and what each client does ([`Behaviour`]). Swarm runs draw both, and all
//! other runs have the defaults.

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

pub fn one_of<T: Copy>(rng: &mut SmallRng, choices: &[T]) -> T {
    *choices.choose(rng).expect("there are choices")
}

/// One of `extremes` in one of eight draws, and otherwise one of `usual`. An extreme, such as a single shard, rules out whole classes of
/// races. A run draws so many things that nearly every run would have one if all choices were equally likely.
pub fn mostly<T: Copy>(rng: &mut SmallRng, usual: &[T], extremes: &[T]) -> T {
    let choices = if rng.random_ratio(1, 8) { extremes } else { usual };
    one_of(rng, choices)
}

/// The keys whose history is checked for strict serializability.
#[derive(Debug, Clone, Copy)]
pub struct Lists {
    /// How many are in use at a time.
    pub count: u64,
    /// How many of them have the same hash tag, and so the same shard.
    pub together: u64,
    /// The clients form so many teams, each of which writes only lists of its own. If all write the same ones, they mostly wait.
    pub teams: u64,
    /// The share of wide reads that keep to the lists on one shard. The others may take locks, and then hold up all writers.
    pub local_reads: f64,
    tag: u8,
    /// The number of transactions after which new lists replace all. Long lists would make the run slow.
    lifetime: u64,
}

impl Default for Lists {
    fn default() -> Lists {
        Lists {
            count: 6,
            together: 0,
            teams: 1,
            local_reads: 0.0,
            tag: 0,
            lifetime: u64::MAX,
        }
    }
}

impl Lists {
    pub fn draw(rng: &mut SmallRng) -> Lists {
        let count = mostly(rng, &[24, 48], &[2, 8]);
        Lists {
            count,
            together: count * mostly(rng, &[1, 2, 2], &[0, 4]) / 4,
            teams: mostly(rng, &[count.div_ceil(4)], &[1]),
            local_reads: mostly(rng, &[1.0, 1.0, 0.9], &[0.3]),
            tag: rng.random(),
            lifetime: 15 * count,
        }
    }

    /// The first of the lists that are in use after so many transactions.
    pub fn first(&self, txns: usize) -> u64 {
        txns as u64 / self.lifetime * self.count
    }

    pub fn name(&self, list: u64) -> String {
        if list % self.count < self.together {
            return format!("l:{{{}}}{list}", self.tag);
        }
        format!("l:{list}")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Appends and reads in one transaction.
    Mixed,
    /// Only appends, in one transaction.
    Appends,
    /// One `APPEND`.
    Append,
    /// Reads only: by `MGET`, a transaction or a pipeline.
    Reads,
    /// Reads under `WATCH`, and then a transaction.
    Watched,
    Pipeline,
    Numbered,
    Token,
    Register,
    Transfer,
    Audit,
    Pair,
    Count,
    Lock,
    Expire,
    Strict,
    /// A pipeline of transactions on lists.
    Transactions,
    /// A script that publishes.
    Publish,
    /// A write of a key that another client has cached.
    Invalidate,
    /// Reads and appends between `BEGIN` and `COMMIT`.
    Interactive,
    /// Reads, and then a transaction on the condition that they still hold.
    Conditional,
}

/// How likely each feature is in a run that combines them.
pub const COMBINED: f64 = 0.7;

/// The actions on [`Lists`] and the others, each with its usual weight.
const ON_LISTS: [(Action, u32); 6] = [
    (Action::Mixed, 22),
    (Action::Pipeline, 8),
    (Action::Appends, 0),
    (Action::Append, 0),
    (Action::Reads, 0),
    (Action::Watched, 2),
];
const OTHERS: [(Action, u32); 10] = [
    (Action::Numbered, 4),
    (Action::Token, 6),
    (Action::Register, 25),
    (Action::Transfer, 10),
    (Action::Audit, 5),
    (Action::Pair, 8),
    (Action::Count, 4),
    (Action::Lock, 2),
    (Action::Expire, 4),
    (Action::Strict, 2),
];

/// What one client does.
#[derive(Debug, Clone)]
pub struct Behaviour {
    /// With their weights.
    actions: Vec<(Action, u32)>,
    /// The share of transactions that are scripts.
    pub scripts: f64,
    /// The most lists in a transaction that writes.
    pub width: u64,
    /// How likely it is to pause after an action, and to go to another gateway.
    pub pauses: f64,
    pub switches: f64,
    /// The longest pause.
    pub pause_ms: u64,
    /// Whether it sends single appends and wide reads to the leader of the lists that are together, as cluster clients do.
    pub finds_leader: bool,
    /// The options of `CLIENT TRACKING ON`, if its connections begin with that.
    pub tracking: Option<&'static [&'static str]>,
    /// The command that begins its transactions.
    pub multi: &'static [&'static str],
}

impl Default for Behaviour {
    fn default() -> Behaviour {
        Behaviour {
            actions: [&ON_LISTS[..], &OTHERS].concat(),
            scripts: 0.25,
            width: 4,
            pauses: 0.3,
            switches: 0.05,
            pause_ms: 40,
            finds_leader: false,
            tracking: None,
            multi: &["MULTI"],
        }
    }
}

impl Behaviour {
    /// Lets most of its transactions run at their gateway.
    pub fn add_computed(&mut self) {
        self.actions
            .extend([(Action::Mixed, 2), (Action::Interactive, 2)]);
        self.scripts = 0.8;
    }

    /// Draws what a run has at all, and from that what each of its clients does.
    pub fn draw(clients: u64, rng: &mut SmallRng) -> Vec<Behaviour> {
        let (mut in_use, others) = (Vec::new(), one_of(rng, &[0.0, 0.0, 0.2, 0.6]));
        while in_use.is_empty() {
            // The usual runs have much of those with a weight.
            let share = |weight| if weight == 0 { 0.9 } else { 0.4 };
            in_use.extend(
                ON_LISTS
                    .into_iter()
                    .filter(|(_, weight)| rng.random_bool(share(*weight))),
            );
            in_use.extend(OTHERS.into_iter().filter(|_| rng.random_bool(others)));
        }
        let (scripts, tracks) = (
            mostly(rng, &[0.0, 0.0, 0.3], &[1.0]),
            one_of(rng, &[0.0, 0.0, 0.5]),
        );
        let (width, pauses) = (one_of(rng, &[2, 3, 6]), one_of(rng, &[0.1, 0.3, 1.0]));
        let finds_leader = one_of(rng, &[0.0, 0.7, 1.0]);
        let draw_one = |_| {
            let count = one_of(rng, &[1, 1, 2, 8]);
            Behaviour {
                actions: (0..count).map(|_| (one_of(rng, &in_use).0, 1)).collect(),
                scripts,
                width,
                pauses,
                switches: one_of(rng, &[0.0, 0.1, 1.0]),
                finds_leader: rng.random_bool(finds_leader),
                tracking: rng.random_bool(tracks).then_some(&[][..]),
                ..Behaviour::default()
            }
        };
        (0..clients).map(draw_one).collect()
    }

    /// Gives features to some of the clients, so that batches have jobs with and without each.
    pub fn add_features(clients: &mut [Behaviour], rng: &mut SmallRng) {
        const TRACKING: [&[&str]; 4] = [&[], &["NOLOOP"], &["BCAST"], &["BCAST", "NOLOOP"]];
        // Each with its number of clients. Those of pairs are few, because the audit reads each pair at each node.
        let actions = [
            (Action::Transactions, 4),
            (Action::Publish, 3),
            (Action::Invalidate, 2),
            (Action::Pair, 2),
            (Action::Strict, 2),
            (Action::Interactive, 6),
            (Action::Conditional, 3),
        ];
        for (action, count) in actions {
            if rng.random_bool(COMBINED) {
                for _ in 0..count {
                    let at = rng.random_range(0..clients.len());
                    clients[at].actions.push((action, 1));
                }
            }
        }
        let (tracks, is_strict) = (rng.random_bool(COMBINED), rng.random_bool(COMBINED));
        for client in clients {
            if tracks && rng.random_bool(0.5) {
                client.tracking = Some(one_of(rng, &TRACKING));
            }
            if is_strict && rng.random_bool(0.5) {
                client.multi = &["MULTI", "STRICT"];
            }
        }
    }

    pub fn next(&self, rng: &mut SmallRng) -> Action {
        let chosen = self.actions.choose_weighted(rng, |(_, weight)| *weight);
        chosen.expect("a client has actions").0
    }
}
