//! The clients of `benches/operations/overload.py`: finds a cluster's best rate for a conversation, and then offers five times as much.
//!
//! ```text
//!  flood ADDRESS,… CONVERSATION KEYS VALUE_BYTES SECONDS POOL
//! ```
//!
//! In the conversation, `|` separates round trips and `;` commands. `$a` and `$b` stand for random numbers below KEYS, and `$v` for a value.
//! As in most libraries, a call gets 1 s and three tries, and a timeout closes its connection. Prints a line when the overload begins, and
//! the results as JSON.

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::rc::Rc;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(1);
const TRIES: usize = 3;
/// The best rate is that of one of these numbers of clients, which wait for each reply.
const CLIENTS: [usize; 3] = [8, 48, 288];
/// The time for trying each number, and for measuring the best one. The highest of several short trials would be too high by chance.
const TRIED: Duration = Duration::from_millis(1000);
const MEASURED: Duration = Duration::from_millis(2500);
const WARMING: Duration = Duration::from_millis(400);
/// The offered rates during and after the overload, as multiples of the best one.
const OVERLOAD: f64 = 5.0;
const CALM: f64 = 0.2;
/// The seconds without a failed try after which the cluster counts as well, and the longest wait for that.
const WELL: f64 = 3.0;
const CALM_MAX: f64 = 25.0;
/// About what a new connection gets on a real network. On loopback it would be megabytes.
const SEND_BUFFER_BYTES: u32 = 64 << 10;
/// Larger values are neither copied nor kept.
const SMALL_BYTES: usize = 4096;

struct Clients {
    addresses: Vec<SocketAddr>,
    trips: Vec<Vec<Vec<String>>>,
    keys: u64,
    value: Vec<u8>,
    /// The same, for `sendfile`.
    value_file: File,
    random: Cell<u64>,
    /// The idle connections to each address.
    pools: RefCell<Vec<Vec<TcpStream>>>,
    answers: Cell<u64>,
    errors: Cell<u64>,
    calls: Cell<usize>,
    /// Further calls fail at once, as in a full pool.
    calls_max: usize,
    discarded: RefCell<Vec<u8>>,
    /// When the newest call began of which a try has failed.
    failed: Cell<Instant>,
}

/// The length of the first reply, and whether it has no error or aborted transaction. `None` if it is incomplete.
fn first_reply(input: &[u8]) -> Option<(usize, bool)> {
    let mut end = input.iter().position(|&byte| byte == b'\n')? + 1;
    let number = || {
        std::str::from_utf8(&input[1..end - 2])
            .ok()?
            .parse::<usize>()
            .ok()
    };
    match (input[0], number()) {
        (b'$', Some(bytes)) => Some((end + bytes + 2, true)).filter(|(end, _)| *end <= input.len()),
        (b'*', Some(count)) => {
            for _ in 0..count {
                end += first_reply(&input[end..])?.0;
            }
            Some((end, true))
        }
        (kind, _) => Some((end, kind != b'-' && kind != b'*')),
    }
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.set_send_buffer_size(SEND_BUFFER_BYTES)?;
    socket.set_nodelay(true)?;
    socket.connect(address).await
}

impl Clients {
    fn below(&self, count: u64) -> u64 {
        let next = self
            .random
            .get()
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        self.random.set(next);
        (next >> 33) % count
    }

    /// Thousands of calls may be sending the value. Copying it into their sockets would take a quarter of the machine from the cluster.
    async fn send_value(&self, stream: &TcpStream) -> io::Result<()> {
        let (socket, mut sent) = (SockRef::from(stream), 0);
        while let Some(rest) = NonZeroUsize::new(self.value.len() - sent) {
            let send = || socket.sendfile(&self.value_file, sent, Some(rest));
            sent += stream.async_io(Interest::WRITABLE, send).await?;
        }
        Ok(())
    }

    /// Sends a round trip's commands.
    async fn send(&self, stream: &mut TcpStream, trip: &[Vec<String>], keys: &[String; 2]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for command in trip {
            write!(bytes, "*{}\r\n", command.len())?;
            for word in command {
                if word != "$v" {
                    let word = word.replace("$a", &keys[0]).replace("$b", &keys[1]);
                    write!(bytes, "${}\r\n{word}", word.len())?;
                } else if self.value.len() < SMALL_BYTES {
                    write!(bytes, "${}\r\n", self.value.len())?;
                    bytes.extend(&self.value);
                } else {
                    write!(bytes, "${}\r\n", self.value.len())?;
                    stream.write_all(&std::mem::take(&mut bytes)).await?;
                    self.send_value(stream).await?;
                }
                bytes.extend(b"\r\n");
            }
        }
        stream.write_all(&bytes).await
    }

    /// Reads the rest of a large value, which is the only reply of its round trip.
    async fn discard(&self, stream: &TcpStream, mut bytes: usize) -> io::Result<()> {
        while bytes > 0 {
            stream.readable().await?;
            match stream.try_read(&mut self.discarded.borrow_mut()) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => bytes -= read,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    /// Returns whether the conversation has succeeded. A conflict is no error.
    async fn converse(&self, stream: &mut TcpStream) -> io::Result<bool> {
        let (keys, mut is_done) = ([0; 2].map(|_| self.below(self.keys).to_string()), true);
        for trip in &self.trips {
            self.send(stream, trip, &keys).await?;
            let (mut input, mut start, mut left) = (Vec::with_capacity(256), 0, trip.len());
            while left > 0 {
                let Some((bytes, is_good)) = first_reply(&input[start..]) else {
                    if input.starts_with(b"$") && input.len() >= SMALL_BYTES {
                        let whole = format!("${}\r\n\r\n", self.value.len()).len() + self.value.len();
                        self.discard(stream, whole - input.len()).await?;
                        break;
                    }
                    input.reserve(input.len().clamp(1, SMALL_BYTES));
                    if stream.read_buf(&mut input).await? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                    continue;
                };
                let reply = &input[start..start + bytes];
                if reply[0] == b'-' && !reply.starts_with(b"-CONFLICT") {
                    if self.errors.replace(self.errors.get() + 1) == 0 {
                        eprintln!("the first error: {}", String::from_utf8_lossy(reply).trim_end());
                    }
                    return Err(io::ErrorKind::Other.into());
                }
                (start, left, is_done) = (start + bytes, left - 1, is_done && is_good);
            }
        }
        Ok(is_done)
    }

    async fn attempt(&self, at: usize) -> io::Result<()> {
        let idle = self.pools.borrow_mut()[at].pop();
        let mut stream = match idle {
            Some(stream) => stream,
            None => connect(self.addresses[at]).await?,
        };
        while !self.converse(&mut stream).await? {}
        self.pools.borrow_mut()[at].push(stream);
        self.answers.set(self.answers.get() + 1);
        Ok(())
    }

    async fn call(&self) {
        let (at, began) = (self.below(self.addresses.len() as u64) as usize, Instant::now());
        for _ in 0..TRIES {
            if let Ok(Ok(())) = timeout(TIMEOUT, self.attempt(at)).await {
                break;
            }
            self.failed.set(self.failed.get().max(began));
        }
    }

    /// The rate of this number of clients that wait for each reply.
    async fn rate_of(self: &Rc<Self>, count: usize, time: Duration) -> f64 {
        let end = Instant::now() + WARMING + time;
        let client = |at: usize| {
            let clients = Rc::clone(self);
            spawn_local(async move {
                while Instant::now() < end && clients.attempt(at % clients.addresses.len()).await.is_ok() {}
            })
        };
        let tasks: Vec<_> = (0..count).map(client).collect();
        sleep(WARMING).await;
        let (before, began) = (self.answers.get(), Instant::now());
        sleep(time).await;
        let rate = (self.answers.get() - before) as f64 / began.elapsed().as_secs_f64();
        for task in tasks {
            task.await.expect("a client doesn't panic");
        }
        rate
    }

    async fn best_count(self: &Rc<Self>) -> usize {
        let mut best = (0.0, CLIENTS[0]);
        for count in CLIENTS {
            let rate = self.rate_of(count, TRIED).await;
            if rate > best.0 {
                best = (rate, count);
            }
        }
        best.1
    }

    fn begin_call(self: &Rc<Self>) {
        if self.calls.get() >= self.calls_max {
            return self.failed.set(Instant::now());
        }
        self.calls.set(self.calls.get() + 1);
        let clients = Rc::clone(self);
        spawn_local(async move {
            clients.call().await;
            clients.calls.set(clients.calls.get() - 1);
        });
    }

    /// Returns the rate of answers in the second half of the overload, and the seconds from its end until calls succeed at their first try.
    async fn offer(self: &Rc<Self>, best: f64, seconds: f64) -> (f64, f64) {
        let (start, mut begun, mut halves) = (Instant::now(), 0.0, Vec::new());
        loop {
            let now = start.elapsed().as_secs_f64();
            if halves.len() < 2 && now >= seconds * (halves.len() + 1) as f64 / 2.0 {
                halves.push((now, self.answers.get() as f64));
            }
            let failed = (self.failed.get() - start).as_secs_f64().max(seconds);
            if now >= seconds + CALM_MAX || now >= failed + TIMEOUT.as_secs_f64() + WELL {
                let rate = (halves[1].1 - halves[0].1) / (halves[1].0 - halves[0].0);
                return (rate, failed - seconds);
            }
            while begun < best * (OVERLOAD * now.min(seconds) + CALM * (now - seconds).max(0.0)) {
                self.begin_call();
                begun += 1.0;
            }
            sleep(Duration::from_millis(2)).await;
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [addresses, conversation, keys, value_bytes, seconds, pool] = &args[..] else {
        return Err("usage: flood ADDRESS,… CONVERSATION KEYS VALUE_BYTES SECONDS POOL".into());
    };
    // A `~` stands for a space within a word.
    let words = |command: &str| command.split(' ').map(|word| word.replace('~', " ")).collect();
    let addresses: Vec<SocketAddr> = addresses.split(',').map(str::parse).collect::<Result<_, _>>()?;
    let (value, mut value_file) = (vec![b'x'; value_bytes.parse()?], tempfile::tempfile()?);
    value_file.write_all(&value)?;
    let clients = Rc::new(Clients {
        pools: RefCell::new(addresses.iter().map(|_| Vec::new()).collect()),
        addresses,
        trips: (conversation
            .split('|')
            .map(|trip| trip.split(';').map(words).collect()))
        .collect(),
        keys: keys.parse()?,
        value,
        value_file,
        random: Cell::new(1),
        answers: Cell::new(0),
        errors: Cell::new(0),
        calls: Cell::new(0),
        calls_max: pool.parse()?,
        discarded: RefCell::new(vec![0; 256 << 10]),
        failed: Cell::new(Instant::now()),
    });
    let seconds = seconds.parse()?;
    let run = async {
        let count = clients.best_count().await;
        let before = clients.rate_of(count, MEASURED).await;
        println!("the overload begins");
        let (rate, recovery) = clients.offer(before, seconds).await;
        // The speed of a shared machine drifts.
        let best = before.midpoint(clients.rate_of(count, MEASURED).await);
        let errors = clients.errors.get();
        println!(r#"{{"best": {best}, "rate": {rate}, "recovery": {recovery}, "errors": {errors}}}"#);
    };
    LocalSet::new().run_until(run).await;
    Ok(())
}
