//! `quorate bench`: a closed-loop load generator for any server that speaks RESP.
//!
//! Each client sends a pipeline, waits for all replies, and sends the next one. Latency is measured per pipeline. All clients share one
//! thread.

use std::cell::Cell;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use clap::{Args, ValueEnum};
use futures::future::try_join_all;
use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressStyle};
use quorate::host::Stream;
use quorate::ring::{Ring, VIRTUAL_NODES_DEFAULT};
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::types::BytesFrame;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::LocalSet;
use tokio::time::Instant;

use super::nodes::{NodeOptions, Nodes};
use super::out::{self, Exit};

/// Options of `quorate bench`.
#[derive(Debug, Args)]
pub struct BenchOptions {
    #[command(flatten)]
    nodes: NodeOptions,
    /// Tests to run one after another, separated by commas.
    #[arg(
        short = 't',
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "set,get"
    )]
    tests: Vec<Work>,
    /// Number of clients, each with its own connection.
    #[arg(short, long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: u32,
    /// Commands (or transactions) that a client sends before it waits for the replies.
    #[arg(short = 'P', long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pipeline: u32,
    /// Number of different keys. Each request chooses one at random.
    #[arg(short, long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Choose each key on another shard than the one before, so that `exec2` and `watch2` always cross shards. Holds for a cluster that was
    /// created with this many shards and the default ring, and has moved no slots.
    #[arg(long, value_name = "SHARDS", value_parser = clap::value_parser!(u16).range(2..=1024))]
    across_shards: Option<u16>,
    /// Size of each value in bytes, or with a unit, such as 4Ki.
    #[arg(short = 'd', long, default_value_t = 100, value_parser = parse_value_size)]
    value_size: u32,
    /// Duration of each test in seconds, after one second of warm-up. Ctrl-C ends early, and prints what was measured.
    #[arg(short = 's', long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// End each pipeline that writes with `WAITAOF 1 1 0`, so that Redis or Valkey answers when it and a replica have synced the writes.
    #[arg(long)]
    waitaof: bool,
    /// Print one JSON object per test instead of a table.
    #[arg(long)]
    json: bool,
}

fn parse_value_size(text: &str) -> Result<u32, &'static str> {
    match super::parse_size(text)? {
        bytes @ 1..=8_388_608 => Ok(bytes as u32),
        _ => Err("must be between 1 byte and 8Mi"),
    }
}

/// The tests. Their doc comments are shown by `--help`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Work {
    /// PING.
    Ping,
    /// SET of one key.
    Set,
    /// SET of one key that expires after an hour.
    Setex,
    /// GET of one key.
    Get,
    /// INCR of one key.
    Incr,
    /// MSET of 4 keys.
    Mset,
    /// Transaction (MULTI, EXEC) that sets 2 keys.
    Exec2,
    /// Transaction that sets 4 keys.
    Exec4,
    /// Transaction that sets 2 keys with the same hash tag, so that they are on one shard.
    Exec1shard,
    /// GET, or one time in ten SET. The latency is that of the GETs.
    Mixed,
    /// WATCH and GET of 2 keys, and after the replies a transaction that sets them. Can't be pipelined.
    Watch2,
}

impl Work {
    fn name(self) -> String {
        self.to_possible_value()
            .map_or_else(String::new, |value| value.get_name().to_string())
    }

    /// Number of replies to one command or transaction of this test.
    fn replies(self) -> usize {
        match self {
            Work::Exec2 | Work::Exec1shard | Work::Watch2 => 4,
            Work::Exec4 => 6,
            _ => 1,
        }
    }
}

struct Outcome {
    /// Microseconds per pipeline.
    latency: Histogram<u64>,
    /// Commands or transactions that were answered.
    rounds: u64,
    errors: u64,
    first_error: Option<String>,
}

impl Outcome {
    fn new() -> Outcome {
        Outcome {
            latency: histogram(),
            rounds: 0,
            errors: 0,
            first_error: None,
        }
    }
}

/// The exit code that shells give a program that Ctrl-C has ended.
const INTERRUPTED: u8 = 130;
const WARM_UP: Duration = Duration::from_secs(1);
/// A server that sends nothing for this time has failed. An election takes less.
const SILENCE: Duration = Duration::from_secs(15);

/// Runs the tests. Exit code 1 if a server can't be reached or returned an error.
pub fn run(options: &BenchOptions) -> Exit {
    let runtime = crate::cli::runtime()?;
    let mut nodes = options.nodes.nodes()?.for_application();
    if options.nodes.is_default() {
        nodes.addresses.truncate(1);
    }
    for address in &nodes.addresses {
        let mut one = nodes.clone();
        one.addresses = vec![address.clone()];
        runtime.block_on(options.nodes.reach(&one))?;
    }
    let mut failed = false;
    if !options.json {
        let header = format!(
            "{:<10} {:>7} {:>4} {:>12} {:>9} {:>9} {:>9} {:>9} {:>7}\n",
            "test", "clients", "pipe", "per second", "p50 µs", "p99 µs", "p99.9 µs", "max µs", "errors"
        );
        failed |= !out::print(&header);
    }
    for &work in &options.tests {
        match runtime.block_on(LocalSet::new().run_until(measure(options, &nodes, work))) {
            Ok((outcome, took)) => {
                failed |= outcome.errors > 0;
                failed |= !report(options, work, &outcome, took);
                if took.as_secs() < options.seconds {
                    return Ok(ExitCode::from(INTERRUPTED));
                }
            }
            Err(why) => {
                out::error(format_args!("{}: {why}", work.name()));
                failed = true;
            }
        }
    }
    Ok(ExitCode::from(u8::from(failed)))
}

/// Prints the result of a test. Returns false if that fails.
fn report(options: &BenchOptions, work: Work, outcome: &Outcome, took: Duration) -> bool {
    let rate = outcome.rounds as f64 / took.as_secs_f64().max(f64::EPSILON);
    let at = |quantile: f64| outcome.latency.value_at_quantile(quantile);
    let (p50, p99, p999, max) = (at(0.5), at(0.99), at(0.999), outcome.latency.max());
    let line = if options.json {
        let line = serde_json::json!({
            "test": work.name(), "clients": options.clients, "pipeline": options.pipeline, "keys": options.keys,
            "value_size": options.value_size, "seconds": took.as_secs(), "per_second": rate.round(),
            "p50_us": p50, "p99_us": p99, "p999_us": p999, "max_us": max, "errors": outcome.errors,
        });
        format!("{line}\n")
    } else {
        let (name, clients, pipeline, errors) =
            (work.name(), options.clients, options.pipeline, outcome.errors);
        format!(
            "{name:<10} {clients:>7} {pipeline:>4} {rate:>12.0} {p50:>9} {p99:>9} {p999:>9} {max:>9} {errors:>7}\n"
        )
    };
    let printed = out::print(&line);
    if let Some(error) = &outcome.first_error {
        out::error(format_args!("first error: {error}"));
    }
    printed
}

/// Runs a test. Also returns for how long it has counted.
async fn measure(options: &BenchOptions, nodes: &Nodes, work: Work) -> Result<(Outcome, Duration), String> {
    if work == Work::Watch2 && options.pipeline > 1 {
        return Err("it waits for its reads before it writes, so leave out --pipeline".into());
    }
    let ring = ring_to_cross(options)?;
    let value: Rc<[u8]> = vec![b'x'; options.value_size as usize].into();
    let start = Instant::now() + WARM_UP;
    let end = Rc::new(Cell::new(start + Duration::from_secs(options.seconds)));
    let mut clients = Vec::new();
    for i in 0..options.clients as usize {
        let address = &nodes.addresses[i % nodes.addresses.len()];
        let stream = nodes.open(address).await.map_err(|e| format!("{address}: {e}"))?;
        let client = Client {
            work,
            pipeline: options.pipeline as usize,
            waitaof: options.waitaof,
            keys: options.keys,
            value: Rc::clone(&value),
            random: (i as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            watched: [0; 2],
            across: ring.clone().map(|ring| (ring, 0)),
        };
        clients.push(tokio::task::spawn_local(client.run(
            stream,
            start,
            Rc::clone(&end),
        )));
    }
    let early = Rc::clone(&end);
    tokio::task::spawn_local(async move {
        if tokio::signal::ctrl_c().await.is_ok() {
            early.set(early.get().min(Instant::now()));
        }
    });
    let bar = progress(options, work);
    let ticking = async {
        loop {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let done = Instant::now().saturating_duration_since(start);
            bar.set_position(done.as_secs().min(options.seconds));
        }
    };
    let ended = clients.into_iter().map(|client| async {
        let outcome = client.await.map_err(|e| e.to_string())?;
        outcome.map_err(|e| format!("a connection failed: {e}"))
    });
    // Ends with the first client that fails: the server has probably gone.
    let outcomes = tokio::select! {
        outcomes = try_join_all(ended) => outcomes,
        () = ticking => unreachable!("it never ends"),
    };
    bar.finish_and_clear();
    let mut total = Outcome::new();
    for outcome in outcomes? {
        total.latency.add(&outcome.latency).map_err(|e| e.to_string())?;
        total.rounds += outcome.rounds;
        total.errors += outcome.errors;
        total.first_error = total.first_error.or(outcome.first_error);
    }
    Ok((total, end.get().saturating_duration_since(start)))
}

/// The ring of `--across-shards`. At least two of its shards have keys.
fn ring_to_cross(options: &BenchOptions) -> Result<Option<Rc<Ring>>, String> {
    let Some(shards) = options.across_shards else {
        return Ok(None);
    };
    let ring = Ring::new(0, shards, VIRTUAL_NODES_DEFAULT);
    let shard_of = |key: u64| ring.shard_of(name(key).as_bytes());
    if (1..options.keys).all(|key| shard_of(key) == shard_of(0)) {
        return Err("all keys are on one shard, so raise --keys or leave out --across-shards".into());
    }
    Ok(Some(Rc::new(ring)))
}

fn progress(options: &BenchOptions, work: Work) -> ProgressBar {
    if options.json {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new(options.seconds).with_message(work.name());
    match ProgressStyle::with_template("{msg:10} [{bar:40}] {pos}/{len} s") {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

fn histogram() -> Histogram<u64> {
    // Microseconds with three significant digits; the range grows as needed.
    Histogram::new(3).unwrap_or_else(|_| unreachable!("3 significant digits are valid"))
}

struct Client {
    work: Work,
    pipeline: usize,
    waitaof: bool,
    keys: u64,
    value: Rc<[u8]>,
    random: u64,
    /// The numbers of the keys that `watch2` has read.
    watched: [u64; 2],
    /// For `--across-shards`: the ring, and the shard of the last key.
    across: Option<(Rc<Ring>, u16)>,
}

impl Client {
    async fn run(
        mut self,
        mut stream: Stream,
        start: Instant,
        end: Rc<Cell<Instant>>,
    ) -> Result<Outcome, String> {
        let mut outcome = Outcome::new();
        let (mut out, mut input) = (BytesMut::new(), BytesMut::new());
        loop {
            let begun = Instant::now();
            if begun >= end.get() {
                return Ok(outcome);
            }
            let is_beside = self.work == Work::Mixed && self.draw().is_multiple_of(10);
            let work = if is_beside { Work::Set } else { self.work };
            if work == Work::Watch2 {
                let replies = self.watch(&mut out);
                exchange(&mut stream, &mut out, &mut input, replies, &mut outcome).await?;
            }
            for _ in 0..self.pipeline {
                self.round(work, &mut out);
            }
            let mut replies = self.pipeline * work.replies();
            if self.waitaof && !matches!(work, Work::Ping | Work::Get | Work::Mixed) {
                request(&mut out, &[b"WAITAOF", b"1", b"1", b"0"]);
                replies += 1;
            }
            exchange(&mut stream, &mut out, &mut input, replies, &mut outcome).await?;
            if begun >= start {
                outcome.rounds += self.pipeline as u64;
                if !is_beside {
                    let micros = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX);
                    outcome.latency.record(micros).map_err(|e| e.to_string())?;
                }
            }
        }
    }

    fn draw(&mut self) -> u64 {
        // xorshift64 (Marsaglia, 2003): cheap, and good enough to choose keys.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random
    }

    /// A random key number.
    fn key(&mut self) -> u64 {
        loop {
            let key = self.draw() % self.keys;
            let Some((ring, last)) = &mut self.across else {
                return key;
            };
            let shard = ring.shard_of(name(key).as_bytes());
            if shard != *last {
                *last = shard;
                return key;
            }
        }
    }

    /// Appends the reads of `watch2` to `out`, and returns their number.
    fn watch(&mut self, out: &mut BytesMut) -> usize {
        self.watched = [self.key(), self.key()];
        let [first, second] = self.watched.map(name);
        request(out, &[b"WATCH", first.as_bytes(), second.as_bytes()]);
        request(out, &[b"GET", first.as_bytes()]);
        request(out, &[b"GET", second.as_bytes()]);
        3
    }

    /// Appends one command or transaction of the test to `out`.
    fn round(&mut self, work: Work, out: &mut BytesMut) {
        let value = Rc::clone(&self.value);
        match work {
            Work::Ping => request(out, &[b"PING"]),
            Work::Get | Work::Mixed => request(out, &[b"GET", name(self.key()).as_bytes()]),
            Work::Set => request(out, &[b"SET", name(self.key()).as_bytes(), &value]),
            Work::Setex => {
                let key = name(self.key());
                request(out, &[b"SET", key.as_bytes(), &value, b"EX", b"3600"]);
            }
            Work::Incr => request(out, &[b"INCR", format!("counter:{:012}", self.key()).as_bytes()]),
            Work::Mset => {
                let keys: Vec<String> = (0..4).map(|_| name(self.key())).collect();
                let mut args: Vec<&[u8]> = vec![b"MSET"];
                for key in &keys {
                    args.extend([key.as_bytes(), &value]);
                }
                request(out, &args);
            }
            Work::Exec2 | Work::Exec4 | Work::Exec1shard => {
                let count = if work == Work::Exec4 { 4 } else { 2 };
                let tag = self.key();
                request(out, &[b"MULTI"]);
                for i in 0..count {
                    let key = if work == Work::Exec1shard {
                        format!("{{{tag}}}:{i}")
                    } else {
                        name(self.key())
                    };
                    request(out, &[b"SET", key.as_bytes(), &value]);
                }
                request(out, &[b"EXEC"]);
            }
            Work::Watch2 => {
                request(out, &[b"MULTI"]);
                for key in self.watched {
                    request(out, &[b"SET", name(key).as_bytes(), &value]);
                }
                request(out, &[b"EXEC"]);
            }
        }
    }
}

fn name(key: u64) -> String {
    format!("key:{key:012}")
}

/// Sends the requests in `out`, which is then empty, and waits for `replies` replies. Counts the errors among them.
async fn exchange(
    stream: &mut Stream,
    out: &mut BytesMut,
    input: &mut BytesMut,
    mut replies: usize,
    outcome: &mut Outcome,
) -> Result<(), String> {
    stream.write_all(out).await.map_err(|e| e.to_string())?;
    out.clear();
    while replies > 0 {
        let Some((frame, _, _)) = decode_bytes_mut(input).map_err(|e| e.to_string())? else {
            let read = tokio::time::timeout(SILENCE, stream.read_buf(input)).await;
            let read = read.map_err(|_| format!("no answer for {SILENCE:?}"))?;
            if read.map_err(|e| e.to_string())? == 0 {
                return Err("the server closed it".into());
            }
            continue;
        };
        replies -= 1;
        if let BytesFrame::Error(text) = frame {
            outcome.errors += 1;
            outcome.first_error.get_or_insert(text.to_string());
        }
    }
    Ok(())
}

fn request(out: &mut BytesMut, args: &[&[u8]]) {
    out.put_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args {
        out.put_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.put_slice(arg);
        out.put_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn across_shards_no_key_is_on_the_shard_of_the_one_before() {
        let ring = Rc::new(Ring::new(0, 4, VIRTUAL_NODES_DEFAULT));
        let mut client = Client {
            work: Work::Exec2,
            pipeline: 1,
            waitaof: false,
            keys: 1000,
            value: vec![b'x'].into(),
            random: 1,
            watched: [0; 2],
            across: Some((Rc::clone(&ring), 0)),
        };
        for _ in 0..100 {
            let [first, second] = [client.key(), client.key()].map(name);
            assert_ne!(ring.shard_of(first.as_bytes()), ring.shard_of(second.as_bytes()));
        }
    }
}
