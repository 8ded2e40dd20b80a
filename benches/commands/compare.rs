//! Runs the examples of all commands with large inputs on three nodes and on Redis, in turns, and compares their processor time. Meanwhile
//! it probes the nodes. `benches/README.md` tells how to run it.

#![expect(clippy::panic, reason = "a benchmark fails by panicking")]

mod meter;
mod servers;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use test_support::examples::{self, Example, Growth, UNPACKED};
use test_support::nodes::NODES;

use meter::Meter;
use servers::{Cluster, Redis};

const USAGE: &str =
    "usage: cargo bench --bench commands -- QUORATE [--redis PROGRAM] [--n N] [--filter TEXT]… [--no-cgroup]";
const PROBE_EVERY: Duration = Duration::from_millis(250);
const RATIO_AIM: f64 = 3.0;
/// An example with a higher ratio is measured five more times, since a snapshot or a probe may have fallen into its interval.
const RATIO_MAX: f64 = 10.0;
/// About the processor time for a round of consensus. If Redis needs less for a single request, those five turns have ten times the input.
const ROUND_S: f64 = 0.0005;

struct Options {
    quorate: Option<PathBuf>,
    redis: PathBuf,
    n: usize,
    filters: Vec<String>,
    tries_cgroups: bool,
}

fn options() -> Result<Options, String> {
    let mut options = Options {
        quorate: None,
        redis: "redis-server".into(),
        n: 20_000,
        filters: Vec::new(),
        tries_cgroups: true,
    };
    let mut args = std::env::args().skip(1).filter(|arg| arg != "--bench");
    while let Some(arg) = args.next() {
        let mut value = || args.next().ok_or(format!("{arg} needs a value"));
        match arg.as_str() {
            "--redis" => options.redis = value()?.into(),
            "--filter" => options.filters.push(value()?),
            "--n" => {
                let n = value()?.parse().ok().filter(|n| *n >= UNPACKED);
                options.n = n.ok_or(format!("--n needs a number of at least {UNPACKED}"))?;
            }
            "--no-cgroup" => options.tries_cgroups = false,
            path if PathBuf::from(path).is_file() => options.quorate = Some(path.into()),
            _ => return Err(format!("{arg} is neither an option nor a file")),
        }
    }
    Ok(options)
}

/// An example with the seconds that it takes, or the errors.
struct Row {
    example: Example,
    quorate: Result<f64, String>,
    redis: Result<f64, String>,
}

impl Row {
    /// 0 without both times.
    fn ratio(&self) -> f64 {
        match (&self.quorate, &self.redis) {
            (Ok(quorate), Ok(redis)) => quorate / redis,
            _ => 0.0,
        }
    }

    fn print(&self) {
        let (example, ratio) = (self.example, self.ratio());
        match (&self.quorate, &self.redis) {
            (Ok(own), Ok(redis)) => {
                println!("{ratio:7.1} {:12.1} {:12.1}  {example}", own * 1e6, redis * 1e6);
            }
            (Ok(own), Err(why)) => println!(
                "{:7} {:12.1} {:>12}  {example}: {why:.40}",
                "",
                own * 1e6,
                "lacks it"
            ),
            (Err(why), _) => println!("{:7} {:>12} {:12}  {example}: {why}", "", "FAILED", ""),
        }
    }
}

/// Returns the rows and the number of elections. `current` names the running example.
fn measure_all(options: &Options, cluster: &Cluster, current: &Mutex<String>) -> (Vec<Row>, u64) {
    let nodes = &cluster.nodes;
    let server = Redis::start(&options.redis, nodes.dir.path());
    let mut redis = Meter::new(&[(server.child.id(), server.address)]);
    let (leader, mut order) = (nodes.confirmed_leader(1, "shard-0"), NODES);
    order.sort_by_key(|node| *node != leader);
    let mut quorate = Meter::new(&order.map(|node| (nodes.pid(node), nodes.address(node))));
    let (terms, mut rows) = (cluster.terms(), Vec::new());
    for example in examples::all() {
        let name = example.to_string();
        if !options.filters.is_empty() && !options.filters.iter().any(|text| name.contains(text)) {
            continue;
        }
        eprintln!("{name}");
        *current.lock().expect("no holder panics") = name;
        let mut turn = |n| Row {
            example,
            quorate: quorate.measure(example, n),
            redis: redis.measure(example, n),
        };
        let mut turns = vec![turn(options.n)];
        if turns[0].ratio() > RATIO_MAX {
            let is_brief =
                example.growth == Growth::Linear && turns[0].redis.as_ref().is_ok_and(|took| *took < ROUND_S);
            turns = [if is_brief { 10 * options.n } else { options.n }; 5]
                .map(turn)
                .into();
            turns.sort_by(|a, b| a.ratio().total_cmp(&b.ratio()));
        }
        let failed = turns.iter().position(|row| row.quorate.is_err());
        rows.push(turns.swap_remove(failed.unwrap_or(turns.len() / 2)));
    }
    (rows, cluster.terms() - terms)
}

/// Prints the results, and returns whether the cluster has served everything.
fn compare(options: &Options, cluster: &Cluster) -> bool {
    let (current, mut failures) = (Mutex::new("the start".to_owned()), Vec::new());
    let (mut rows, elections) = thread::scope(|scope| {
        let measuring = scope.spawn(|| measure_all(options, cluster, &current));
        while !measuring.is_finished() {
            let name = current.lock().expect("no holder panics").clone();
            failures.extend(
                cluster
                    .probe()
                    .iter()
                    .map(|probe| format!("failed: {probe}, during {name}")),
            );
            thread::sleep(PROBE_EVERY);
        }
        measuring.join().expect("the servers stay up")
    });
    rows.sort_by(|a, b| b.ratio().total_cmp(&a.ratio()));
    println!(
        "N = {}, each node capped at {}; processor time for one request",
        options.n,
        cluster.cap()
    );
    println!(
        "{:>7} {:>12} {:>12}  example",
        "ratio", "Quorate, µs", "Redis, µs"
    );
    rows.iter().for_each(Row::print);
    let [compared, slow, too_slow] =
        [0.0, RATIO_AIM, RATIO_MAX].map(|least| rows.iter().filter(|row| row.ratio() > least).count());
    let errors = rows.iter().filter(|row| row.quorate.is_err()).count();
    println!(
        "{compared} of {} examples compared: {slow} above {RATIO_AIM} ×, {too_slow} above {RATIO_MAX} ×",
        rows.len()
    );
    println!(
        "{errors} errors, {elections} elections, {} failed probes",
        failures.len()
    );
    for failure in &failures {
        println!("{failure}");
    }
    !rows.is_empty() && errors == 0 && elections == 0 && failures.is_empty()
}

fn main() -> ExitCode {
    // Cargo starts it in its package's folder.
    std::env::set_current_dir(test_support::repository()).expect("the repository exists");
    let options = match options() {
        Ok(options) => options,
        Err(why) => {
            eprintln!("{why}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    // A plain `cargo bench` goes on with the other benchmarks.
    let Some(program) = &options.quorate else {
        eprintln!("{USAGE}");
        return ExitCode::SUCCESS;
    };
    let program = std::path::absolute(program).expect("it is a file");
    ExitCode::from(u8::from(!compare(
        &options,
        &Cluster::start(&program, options.tries_cgroups),
    )))
}
