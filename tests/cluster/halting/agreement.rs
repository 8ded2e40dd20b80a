//! Simulates the agreement on one entry: racing commands to skip and retry it, messages that are lost, late or repeated, and replicas that
//! reach the entry or die on it at any moment.

use quorate::raft::halting::{Progress, Promise, Ruling, Stance, Standing, Step, rule};
use test_support::rng::Rng;

const NODES: usize = 3;

#[derive(Clone, Copy)]
struct Node {
    standing: Standing,
    has_executed: bool,
}

struct Driver {
    proposal: Ruling,
    answers: [Option<Standing>; NODES],
}

struct World {
    nodes: [Node; NODES],
    drivers: Vec<Driver>,
    /// From a driver to a node.
    messages: Vec<(usize, usize, Step)>,
}

impl World {
    fn begin(&mut self, proposal: Ruling) {
        let seen = self.nodes.iter().map(|node| node.standing.promise.ballot).max();
        self.send(self.drivers.len(), Step::Hold(seen.unwrap_or(0) + 1));
        self.drivers.push(Driver {
            proposal,
            answers: [None; NODES],
        });
    }

    fn send(&mut self, from: usize, step: Step) {
        self.messages.extend((0..NODES).map(|to| (from, to, step)));
    }

    fn deliver(&mut self, (from, to, step): (usize, usize, Step), is_answered: bool) {
        let (standing, driver) = (&mut self.nodes[to].standing, &mut self.drivers[from]);
        let Some(promise) = standing.promise.after(step) else {
            return;
        };
        standing.promise = promise;
        let (Step::Hold(ballot), true, None) = (step, is_answered, driver.answers[to]) else {
            return;
        };
        driver.answers[to] = Some(*standing);
        if let Some(all) = driver.answers.into_iter().collect::<Option<Vec<_>>>() {
            let ruling = rule(driver.proposal, &all);
            self.send(from, Step::Decide(ballot, ruling));
        }
    }

    /// A node that dies keeps only its promise.
    fn advance(&mut self, node: usize, dies: bool) {
        let Node {
            standing,
            has_executed,
        } = &mut self.nodes[node];
        standing.progress = match (standing.progress, standing.promise.stance) {
            (Progress::Before, Stance::Open) => Progress::Applying,
            (Progress::Before, Stance::Skipped) => Progress::Applied,
            (Progress::Applying, _) if dies => Progress::Before,
            (Progress::Applying, _) => {
                *has_executed = true;
                Progress::Applied
            }
            (progress, _) => progress,
        };
    }

    fn step(&mut self, rng: &mut Rng) {
        match rng.below(10) {
            0 => self.begin([Ruling::Skip, Ruling::Run][rng.index(2)]),
            1 => self.advance(rng.index(NODES), rng.per_mille(500)),
            _ if self.messages.is_empty() => {}
            _ => {
                let message = self.messages.swap_remove(rng.index(self.messages.len()));
                if rng.per_mille(100) {
                    self.messages.push(message);
                }
                if rng.per_mille(950) {
                    self.deliver(message, rng.per_mille(950));
                }
            }
        }
    }
}

#[test]
fn no_entry_is_executed_on_one_node_and_skipped_on_another() {
    const SEEDS: u64 = 10_000;
    test_support::mutants::mutate();
    let mut skips = 0;
    for seed in 0..SEEDS {
        let standing = Standing {
            promise: Promise::default(),
            progress: Progress::Before,
        };
        let nodes = [Node {
            standing,
            has_executed: false,
        }; NODES];
        let mut world = World {
            nodes,
            drivers: Vec::new(),
            messages: Vec::new(),
        };
        let mut rng = Rng::new(seed);
        for _ in 0..60 {
            world.step(&mut rng);
        }
        // One undisturbed command finishes whatever the others have left.
        world.messages.clear();
        world.begin(Ruling::Run);
        while let Some(message) = world.messages.pop() {
            world.deliver(message, true);
        }
        for turn in 0..2 * NODES {
            world.advance(turn % NODES, false);
        }
        let ends = world
            .nodes
            .map(|node| (node.standing.promise.stance, node.has_executed));
        let is_skipped = ends == [(Stance::Skipped, false); NODES];
        assert!(
            is_skipped || ends == [(Stance::Open, true); NODES],
            "seed {seed}: {ends:?}"
        );
        skips += u64::from(is_skipped);
    }
    // Not an assertion on a run with a fault, which must fail above.
    let is_varied = (SEEDS / 20..SEEDS / 2).contains(&skips);
    assert!(
        is_varied || std::env::var_os("QUORATE_MUTANT").is_some(),
        "{skips} skips"
    );
}

#[cfg(debug_assertions)]
#[test]
fn the_simulation_finds_each_fault() {
    test_support::mutants::assert_found(
        quorate_base::mutant::Hunt::Skips,
        &["agreement::no_entry_is_executed"],
    );
}
