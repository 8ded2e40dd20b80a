//! Runs the seeds of a series, each in a process of its own.

use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::Command;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use test_support::bounds;
use test_support::seeds::{count_from, number_from, to_replay};

use crate::profile::Profile;
use crate::world::World;

/// How many of its last events a failing run prints.
const STORY_LINES: usize = 300;
/// Begins the line in which a run reports its [`Stats`].
const COUNTS: &str = "counts: ";
/// Precedes the first line of a panic's message.
pub const PANICS: &str = " panics: ";

/// How often each kind of event occurred.
pub type Stats = BTreeMap<String, u64>;
/// The error is what the run has printed.
type Outcome = Result<Stats, String>;

/// The runs of one test.
pub struct Series {
    pub test: &'static str,
    /// How many there are unless `QUORATE_SIM_SEEDS` says otherwise.
    pub seeds: u64,
    /// Chooses the profile for a seed.
    pub draw: fn(u64, &mut SmallRng) -> Profile,
}

impl Series {
    /// Runs the seeds that the environment names, or else the default ones. If the default ones were among them, returns how often each
    /// kind of event occurred, and the number of seeds. Other seeds may lack an event by chance.
    pub fn run_all(&self) -> Option<(Stats, u64)> {
        if let Some(seed) = number_from("QUORATE_SIM_SEED") {
            run_here(self, seed);
            return None;
        }
        let first = number_from("QUORATE_SIM_FIRST").unwrap_or(0);
        let seeds = count_from("QUORATE_SIM_SEEDS").unwrap_or(self.seeds);
        let threads = count_from("QUORATE_SIM_THREADS").unwrap_or(1);
        let seen: Vec<Stats> = std::thread::scope(|scope| {
            let part = |thread| {
                move || {
                    let own = (first + thread..first + seeds).step_by(usize::try_from(threads).expect("few"));
                    own.map(|seed| self.run(seed)).collect::<Vec<Stats>>()
                }
            };
            let running: Vec<_> = (0..threads).map(|thread| scope.spawn(part(thread))).collect();
            running
                .into_iter()
                .flat_map(|thread| thread.join().unwrap_or_else(|why| resume_unwind(why)))
                .collect()
        });
        let mut all = Stats::new();
        for (what, n) in seen.into_iter().flatten() {
            *all.entry(what).or_default() += n;
        }
        println!("{seeds} runs: {all:?}");
        (first == 0 && seeds >= self.seeds).then_some((all, seeds))
    }

    /// Fails if the run does. A seed runs only once, although the hunts ask for many of those of the series.
    pub fn run(&self, seed: u64) -> Stats {
        type Outcomes = BTreeMap<(&'static str, u64), Arc<OnceLock<Outcome>>>;
        static OUTCOMES: Mutex<Outcomes> = Mutex::new(BTreeMap::new());
        let outcome = Arc::clone(OUTCOMES.lock().entry((self.test, seed)).or_default());
        match outcome.get_or_init(|| self.run_apart(seed)) {
            Ok(stats) => stats.clone(),
            Err(said) => panic!(
                "{said}\nseed {seed} fails; to replay it:\n    {} bash tests/extended sim {} --nocapture",
                to_replay(seed),
                self.test
            ),
        }
    }

    fn run_apart(&self, seed: u64) -> Outcome {
        let output = self.process(seed).output().expect("this test can be run");
        let said = String::from_utf8_lossy(&output.stdout);
        if !output.status.success() {
            return Err(format!("{said}{}", String::from_utf8_lossy(&output.stderr)));
        }
        let counts = said.lines().find_map(|line| line.strip_prefix(COUNTS));
        Ok(serde_json::from_str(counts.expect("a run reports its counts")).expect("counts are JSON"))
    }

    /// The command that runs one seed.
    pub fn process(&self, seed: u64) -> Command {
        let mut command = Command::new(std::env::current_exe().expect("this test"));
        command.args([self.test, "--exact", "--include-ignored", "--nocapture"]);
        command.env("QUORATE_SIM_SEED", seed.to_string());
        command
    }
}

/// Runs one seed in this process.
fn run_here(series: &Series, seed: u64) {
    trace();
    test_support::mutants::mutate();
    // A panic inside a node can abort the process while tokio's runtime shuts down, so the hook prints the seed at once.
    let usual = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        let text = info.payload().downcast_ref::<String>().map_or("", String::as_str);
        let text = info.payload().downcast_ref::<&str>().copied().unwrap_or(text);
        println!("seed {seed}{PANICS}{}", text.lines().next().unwrap_or_default());
        usual(info);
    }));
    let tiny = (series.draw)(seed, &mut SmallRng::seed_from_u64(seed)).tiny_bounds(seed);
    if !tiny.is_empty() {
        println!("QUORATE_SIM_BOUNDS=\"{}\"", bounds::describe(&tiny));
    }
    let ((world, outcome), reached) = bounds::with(&tiny, || {
        let mut world = World::new(seed, series.draw);
        let outcome = catch_unwind(AssertUnwindSafe(|| world.run()));
        (world, outcome)
    });
    for bound in reached {
        world.history.count(bound);
    }
    let story = world.history.story.borrow();
    let told = match outcome {
        _ if std::env::var_os("QUORATE_SIM_TELL").is_some() => story.len(),
        Ok(()) => 0,
        Err(_) => STORY_LINES.min(story.len()),
    };
    println!("{}", story[story.len() - told..].join("\n"));
    outcome.unwrap_or_else(|why| resume_unwind(why));
    println!("{COUNTS}{}", serde_json::json!(*world.history.stats.borrow()));
}

fn trace() {
    if std::env::var_os("QUORATE_LOG").is_some() {
        let filter = tracing_subscriber::EnvFilter::from_env("QUORATE_LOG");
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(std::io::stderr)
            .try_init()
            // Another test of this process was faster.
            .unwrap_or_default();
    }
}
