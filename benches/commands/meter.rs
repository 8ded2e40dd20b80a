//! Runs examples on Quorate or Redis, and measures the processor time of its processes.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::net::SocketAddr;
use std::time::Duration;
use std::{fs, thread};

use bytes::Bytes;
use test_support::examples::{self, Example, Growth, SCRIPT, Words};
use test_support::wait::now;
use test_support::wire::{Client, Reply};

/// The most requests in a pipeline.
const PIPELINE: usize = 1000;
/// Processes count as idle if they use less than a fifth of this interval.
const QUIET: Duration = Duration::from_millis(10);

/// The nanoseconds that each thread of a process has run.
type Threads = BTreeMap<OsString, u64>;

fn threads(pid: u32) -> Threads {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("the server runs, on Linux");
    // A thread may end meanwhile.
    let of_task = |task: fs::DirEntry| {
        let text = fs::read_to_string(task.path().join("schedstat")).ok()?;
        Some((task.file_name(), text.split(' ').next()?.parse().ok()?))
    };
    let all: Threads = tasks.flatten().filter_map(of_task).collect();
    assert!(
        !all.is_empty(),
        "/proc/{pid}/task has no schedstat; use a kernel with CONFIG_SCHED_INFO"
    );
    all
}

/// The seconds of processor time that each process uses during `work`, and the seconds that pass.
fn during(pids: &[u32], work: impl FnOnce()) -> (Vec<f64>, f64) {
    let (before, start): (Vec<Threads>, _) = (pids.iter().copied().map(threads).collect(), now());
    work();
    let used = |(&pid, before): (&u32, &Threads)| {
        let since =
            |(id, total): (OsString, u64)| total.saturating_sub(before.get(&id).copied().unwrap_or(0));
        threads(pid).into_iter().map(since).sum::<u64>() as f64 / 1e9
    };
    (
        pids.iter().zip(&before).map(used).collect(),
        start.elapsed().as_secs_f64(),
    )
}

fn encode(requests: &[Words]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for words in requests {
        bytes.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
        for word in words {
            bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            bytes.extend_from_slice(word);
            bytes.extend_from_slice(b"\r\n");
        }
    }
    bytes
}

pub struct Meter {
    pids: Vec<u32>,
    /// One for each process. The first gets the examples.
    clients: Vec<Client>,
    /// The share of a core that each process uses without requests.
    idle: Vec<f64>,
    /// The fixtures that the server has, unchanged, with their N.
    loaded: Option<(BTreeSet<&'static str>, usize)>,
}

impl Meter {
    pub fn new(processes: &[(u32, SocketAddr)]) -> Meter {
        let open = |&(_, address): &(u32, SocketAddr)| {
            Client::open_for(address, Duration::from_secs(600)).expect("the server listens")
        };
        let mut meter = Meter {
            pids: processes.iter().map(|(pid, _)| *pid).collect(),
            clients: processes.iter().map(open).collect(),
            idle: Vec::new(),
            loaded: None,
        };
        for (kind, code) in [("SCRIPT", SCRIPT.to_owned()), ("FUNCTION", examples::library())] {
            meter
                .call(vec![kind.into(), "LOAD".into(), code.into()])
                .expect("the code is loaded");
        }
        meter.settle();
        let (used, seconds) = during(&meter.pids, || thread::sleep(Duration::from_secs(2)));
        meter.idle = used.iter().map(|used| used / seconds).collect();
        meter
    }

    /// Sends so many encoded requests, and returns the first reply. A repeated request may fail because of the first, as `RENAME` does.
    fn send(&mut self, bytes: &[u8], count: usize) -> Result<Reply, String> {
        let client = &mut self.clients[0];
        client.send(bytes).expect("the server takes requests");
        let mut replies: Vec<Reply> = (0..count)
            .map(|_| client.receive().expect("the server replies"))
            .collect();
        let is_refusal = |reply: &Reply| matches!(reply, Reply::Error(why) if !why.starts_with("ERR"));
        match replies.swap_remove(replies.iter().position(is_refusal).unwrap_or(0)) {
            Reply::Error(why) => Err(why),
            reply => Ok(reply),
        }
    }

    fn call(&mut self, words: Words) -> Result<Reply, String> {
        self.send(&encode(&[words]), 1)
    }

    /// Waits until all replicas have applied the writes, and for up to two seconds until they have done what follows, such as freeing.
    fn settle(&mut self) {
        for client in &mut self.clients[1..] {
            client.call(&["DBSIZE"]).expect("the server replies");
        }
        for _ in 0..200 {
            let (used, seconds) = during(&self.pids, || thread::sleep(QUIET));
            if used.iter().all(|used| *used < seconds / 5.0) {
                break;
            }
        }
    }

    fn load(&mut self, example: Example, n: usize) -> Result<(), String> {
        let names = example.fixtures();
        if self.loaded.take() != Some((names.clone(), n)) {
            self.call(vec!["FLUSHALL".into()])?;
            for requests in examples::setup(&names, n).chunks(PIPELINE) {
                self.send(&encode(requests), requests.len())?;
            }
            // A write frees the recorded reply to the one before, which isn't the example's work.
            self.call(vec!["DEL".into(), "none".into()])?;
        }
        self.loaded = (!example.spec.may_write()).then_some((names, n));
        Ok(())
    }

    /// The seconds of processor time for one request in the busiest process, or the error that the server replies.
    pub fn measure(&mut self, example: Example, n: usize) -> Result<f64, String> {
        let (n, rounds) = match example.growth {
            // Those that remove elements must not use up the value.
            Growth::Flat => (n, (n / 20).min(PIPELINE)),
            Growth::Linear => (n, if example.spec.may_write() { 1 } else { 3 }),
            Growth::Square => (n.min(2000), 1),
        };
        self.load(example, n)?;
        let mut asked = Ok(());
        let mut ask = |words| match self.call(words) {
            Ok(Reply::Bulk(text)) => text.into(),
            Ok(Reply::Int(number)) => number.to_string().into(),
            other => {
                asked = other.and_then(|reply| Err(format!("{reply:?} can't be an argument")));
                Bytes::new()
            }
        };
        let mut requests: Vec<Words> = (1..=rounds)
            .map(|round| example.request(n, round, &mut ask))
            .collect();
        asked?;
        if rounds > 1 && example.ends_pipeline() {
            requests.insert(0, vec!["MULTI".into()]);
            requests.push(vec!["EXEC".into()]);
        }
        let (bytes, mut reply) = (encode(&requests), Ok(Reply::Nil));
        self.settle();
        let (used, seconds) = during(&self.pids.clone(), || {
            reply = self.send(&bytes, requests.len());
            self.settle();
        });
        reply?;
        // Idle load comes in bursts, so its average may exceed what a short interval has had.
        let net = used
            .iter()
            .zip(&self.idle)
            .map(|(used, idle)| (used - idle * seconds).max(used / 4.0));
        Ok(net.fold(0.0, f64::max) / rounds as f64)
    }
}
