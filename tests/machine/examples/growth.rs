//! Counts the instructions of each example at N and 10 N. The test runs its own executable under Callgrind, which writes a count after
//! each call of [`counted`]. `QUORATE_EXAMPLES=SUNION` selects the examples that contain this text, and `--nocapture` shows all counts.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::Command;

use quorate_base::Reply;
use quorate_machine::commands::Across;
use test_support::examples::{self, Example, Growth, UNPACKED};

use super::world::{Case, Context, World, script};

/// Set for the run under Callgrind.
const INNER: &str = "QUORATE_TEST_COUNTED";
/// Begins the lines in which that run describes its pairs of counts.
const MARK: &str = "counted\t";

/// An item stands for a microsecond or two of a release build. This is several times as much, even with the checks of a test build.
const ITEM_INSTRUCTIONS_MAX: u64 = 40_000;
/// What any request may cost beyond its estimate.
const REQUEST_ITEMS: u64 = 4;

/// The declared growth, except where a whole value has to be sent or described.
pub fn allowed(world: &mut World, case: &Case, context: Context) -> Growth {
    let mut uses_whole_value = || match context {
        Context::Alone | Context::Multi => false,
        Context::Across => matches!(case.example.spec.across, Across::WholeValues),
        Context::Feed => world.costs_more_with_feed(case),
        Context::Script => case.spans_slots() && world.costs_more_with_feed(case),
    };
    match case.example.growth {
        Growth::Flat if uses_whole_value() => Growth::Linear,
        declared => declared,
    }
}

/// By how much ten times the input may multiply the instructions. An element costs up to twice as much once a block of a stream is full, or
/// a reply is large for Lua.
fn factor(growth: Growth) -> f64 {
    match growth {
        Growth::Flat => 2.5,
        Growth::Linear => 24.0,
        Growth::Square => 120.0,
    }
}

#[inline(never)]
fn counted(work: &mut dyn FnMut() -> Reply) -> Reply {
    std::hint::black_box(work())
}

/// Runs a case once. Returns the estimate, if a node relies on it in this context.
fn run_case(world: &mut World, case: &Case, context: Context) -> Option<usize> {
    let is_lua = context == Context::Script || case.is_script();
    if is_lua {
        // Otherwise a cycle of the collector would fall into some runs and not into others.
        world.optimistic(&script("collectgarbage() collectgarbage('stop')", &[]), case);
    }
    world.within(context, case, |world| {
        let items = (!is_lua && context != Context::Across).then(|| world.estimate(case));
        let reply = counted(&mut || world.run(case));
        assert!(!reply.is_error(), "{}, {context:?}: {reply:?}", case.example);
        items
    })
}

/// Callgrind is slow, so an example that isn't flat leaves out a context whose work another one includes.
fn contexts(case: &Case) -> Vec<Context> {
    let mut all = case.contexts();
    if case.example.growth != Growth::Flat {
        let has_feed = all.contains(&Context::Feed);
        let is_at_gateway = case.spans_slots() && matches!(case.example.spec.across, Across::WholeValues);
        all.retain(|context| match context {
            Context::Alone => !has_feed,
            Context::Script => !is_at_gateway,
            _ => true,
        });
    }
    all
}

/// Until here, Callgrind runs many times as fast.
fn begin_counting() {
    let mut message = Command::new("vgdb")
        .arg(format!("--pid={}", std::process::id()))
        .args(["--max-invoke-ms=0", "instrumentation", "on"])
        .spawn()
        .expect("vgdb comes with valgrind");
    // Valgrind looks for messages only while the program computes.
    while message.try_wait().expect("vgdb was started").is_none() {}
    assert!(
        message.wait().is_ok_and(|status| status.success()),
        "vgdb has failed"
    );
}

fn run_examples() {
    let filter = std::env::var("QUORATE_EXAMPLES").unwrap_or_default();
    let chosen = || examples::all().filter(|it| it.to_string().contains(&filter));
    let is_flat = |example: &Example| example.growth == Growth::Flat;
    let mut small = [1, 10].map(|times| World::new(chosen(), times * UNPACKED));
    // A cheap walk over a value shows only if it outweighs the fixed cost of a request.
    let mut large = [500, 5000].map(|n| World::new(chosen().filter(is_flat), n));
    begin_counting();
    for example in chosen() {
        let cases_in = |worlds: &[World; 2]| worlds.each_ref().map(|world| world.case(example));
        let (of_small, of_large) = (cases_in(&small), is_flat(&example).then(|| cases_in(&large)));
        // A node's own thread makes the estimate for each key, and at these sizes the command would hide its cost.
        if of_small[1].command.keys() >= UNPACKED {
            for (world, case) in small.iter().zip(&of_small) {
                counted(&mut || Reply::count(world.estimate(case)));
            }
            println!(
                "\n{MARK}{example}, its estimate\t{}\t{}",
                factor(Growth::Linear),
                usize::MAX
            );
        }
        for context in contexts(&of_small[0]) {
            let growth = allowed(&mut small[1], &of_small[1], context);
            let (worlds, cases) = match &of_large {
                Some(cases) if growth == Growth::Flat => (&mut large, cases),
                _ => (&mut small, &of_small),
            };
            let [_, items] = [0, 1].map(|at| run_case(&mut worlds[at], &cases[at], context));
            let items = items.filter(|_| growth != Growth::Flat).unwrap_or(usize::MAX);
            println!("\n{MARK}{example}, {context:?}\t{}\t{items}", factor(growth));
        }
    }
}

/// Returns the output of the inner run, and its counts.
fn under_callgrind() -> (String, Vec<u64>) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (file, function) = (folder.path().join("counts"), std::any::type_name_of_val(&counted));
    let output = Command::new("valgrind")
        .args([
            "--tool=callgrind",
            "--quiet",
            "--separate-recs=1",
            "--instr-atstart=no",
            "--combine-dumps=yes",
            "--dump-line=no",
        ])
        .arg(format!("--toggle-collect={function}"))
        .arg(format!("--dump-after={function}"))
        .arg(format!("--callgrind-out-file={}", file.display()))
        .arg(std::env::current_exe().expect("this test has a path"))
        .args(["--ignored", "--nocapture", "--exact"])
        .arg(
            std::thread::current()
                .name()
                .expect("a test's thread has its name"),
        )
        .env(INNER, "1")
        .output()
        .expect("valgrind starts");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let lines = BufReader::new(File::open(file).expect("Callgrind has written its counts")).lines();
    let count = |line: String| Some(line.strip_prefix("totals: ")?.parse().expect("a count"));
    let mut counts: Vec<u64> = lines
        .map(|line| line.expect("it is text"))
        .filter_map(count)
        .collect();
    // The last one is for the end of the program.
    counts.pop();
    (String::from_utf8_lossy(&output.stdout).into_owned(), counts)
}

#[test]
#[ignore = "extended suite"]
fn work_grows_as_in_redis_and_as_estimated() {
    if std::env::var_os(INNER).is_some() {
        return run_examples();
    }
    if Command::new("valgrind").arg("--version").output().is_err() {
        return test_support::skip::skip("there is no valgrind on the PATH");
    }
    let (output, counts) = under_callgrind();
    let runs: Vec<&str> = output
        .lines()
        .filter_map(|line| line.strip_prefix(MARK))
        .collect();
    assert!(
        !runs.is_empty(),
        "no example contains the text in QUORATE_EXAMPLES"
    );
    assert_eq!(
        counts.len(),
        2 * runs.len(),
        "Callgrind must count each call of `counted`"
    );
    let mut complaints = Vec::new();
    for (run, &[small, large]) in runs.iter().zip(counts.as_chunks().0) {
        let fields: Vec<&str> = run.split('\t').collect();
        let (most, items): (f64, u64) = (
            fields[1].parse().expect("a factor"),
            fields[2].parse().expect("items"),
        );
        let times = large as f64 / small as f64;
        let told = format!(
            "{}: {small} and {large} instructions, {times:.1} times",
            fields[0]
        );
        let per_item = large.saturating_sub(small) / items.saturating_add(REQUEST_ITEMS);
        println!("{told} of {most} allowed, {per_item} for each item");
        if small == 0 || times > most {
            complaints.push(format!("{told}, but only {most} times are allowed"));
        }
        if per_item > ITEM_INSTRUCTIONS_MAX {
            complaints.push(format!("{told}, but its `work` estimates only {items} items"));
        }
    }
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}
