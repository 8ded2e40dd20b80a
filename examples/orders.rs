//! An order service that charges each order exactly once, although its worker processes are killed and paused.
//!
//! An order and its entry in the outbox are written in one transaction. A worker charges the order and acknowledges the entry in another,
//! which commits only if the entry is still its own.
//!
//! ```console
//! $ quorate dev &
//! $ cargo run --example orders
//! ```

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use quorate::client::{Client, Delivered, Error};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const ORDERS: i64 = 20;
const OUTBOX: &str = "orders:outbox";
const GROUP: &str = "billing";
/// After this time without an acknowledgement, another worker takes an entry over. A real program would wait for minutes.
const STUCK_MS: u64 = 500;

/// Stores an order and announces it: both or neither.
async fn place(client: &Client, order: i64) -> Result<()> {
    let placed = client.transaction(|mut tx| async move {
        tx.hset(format!("orders:{order}"), ("cents", 100 * order, "charges", 0));
        tx.xadd(OUTBOX, "*", ("order", order));
        tx.commit(())
    });
    Ok(placed.await?)
}

/// Charges an order, unless another worker has taken over its entry. Returns whether it did.
async fn charge(client: &Client, worker: &str, entry: &str, order: i64) -> Result<bool> {
    let key = &format!("orders:{order}");
    let cents: i64 = client.hget(key, "cents").await?;
    let charged = client.transaction(|mut tx| async move {
        tx.xackcheck(OUTBOX, GROUP, worker, entry, ());
        tx.hincrby(key, "charges", 1);
        tx.incrby("orders:revenue", cents);
        tx.commit(())
    });
    match charged.await {
        Ok(()) => Ok(true),
        Err(Error::Invalid(why)) if why.starts_with("NOTPENDING") => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// The id and the fields of an entry.
type Entry = (String, BTreeMap<String, i64>);

/// A worker process. It reports each step, and waits for a line before a charge, so that the faults hit it at the worst moment.
async fn work(client: &Client, name: &str) -> Result<()> {
    let mut outbox = client.consumer(OUTBOX, GROUP, name).at_once(1);
    loop {
        let (id, fields): Entry = match tokio::time::timeout(Duration::from_millis(200), outbox.next()).await
        {
            Ok(next) => match next? {
                Delivered::Entry(entry) => (entry.id.clone(), entry.fields()?),
                _ => continue,
            },
            // There is nothing new, so look for what others have left.
            Err(_) => {
                let claimed = client.xautoclaim(OUTBOX, GROUP, name, STUCK_MS, "0", ("COUNT", 1));
                let (_, mut stuck, _): (String, Vec<Entry>, Vec<String>) = claimed.await?;
                let Some(entry) = stuck.pop() else { continue };
                entry
            }
        };
        let order = fields["order"];
        println!("{name} has taken order {order}");
        if std::io::stdin().read_line(&mut String::new())? == 0 {
            return Ok(());
        }
        if charge(client, name, &id, order).await? {
            println!("{name} has charged order {order}");
        } else {
            println!("{name} is refused: order {order} is no longer its own");
        }
    }
}

/// A worker process, which is killed when this is dropped.
struct Worker(Child, Lines<BufReader<ChildStdout>>);

impl Worker {
    fn start(name: &str) -> Result<Worker> {
        let mut program = Command::new(std::env::current_exe()?);
        let mut child = program
            .arg(name)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = child.stdout.take().ok_or("no pipe")?;
        Ok(Worker(child, BufReader::new(output).lines()))
    }

    /// Waits for its next report.
    fn report(&mut self) -> Result<String> {
        let line = self.1.next().ok_or("a worker has ended")??;
        println!("{line}");
        Ok(line)
    }

    /// Lets it charge the order that it has taken. Returns whether the cluster has accepted that.
    fn go_on(&mut self) -> Result<bool> {
        writeln!(self.0.stdin.as_ref().ok_or("no pipe")?)?;
        Ok(self.report()?.contains("charged"))
    }

    fn signal(&self, signal: &str) -> Result<()> {
        println!("  it gets SIG{signal}");
        let sent = Command::new("kill")
            .args(["-s", signal, &self.0.id().to_string()])
            .status()?;
        Ok(sent.success().then_some(()).ok_or("kill has failed")?)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// One worker dies with an order, and one sleeps with an order until a third has charged them all.
fn run_workers() -> Result<()> {
    let mut killed = Worker::start("ann")?;
    killed.report()?;
    killed.signal("KILL")?;
    let mut paused = Worker::start("bob")?;
    paused.report()?;
    paused.signal("STOP")?;
    let (mut healthy, mut charged) = (Worker::start("eve")?, 0);
    while charged < ORDERS {
        healthy.report()?;
        charged += i64::from(healthy.go_on()?);
    }
    println!("bob still believes that it has an order");
    paused.signal("CONT")?;
    paused.go_on()?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let nodes = std::env::var("QUORATE_ADDR").unwrap_or("127.0.0.1:7001".into());
    let client = Client::connect(&nodes.split(',').collect::<Vec<_>>()).await?;
    if let Some(name) = std::env::args().nth(1) {
        return work(&client, &name).await;
    }

    client.del(&[OUTBOX, "orders:revenue"]).await?;
    client.xgroup_create(OUTBOX, GROUP, "0").await?;
    for order in 1..=ORDERS {
        place(&client, order).await?;
    }
    run_workers()?;

    for order in 1..=ORDERS {
        let charges: i64 = client.hget(format!("orders:{order}"), "charges").await?;
        assert_eq!(charges, 1, "charges of order {order}");
    }
    let revenue: i64 = client.get_as("orders:revenue").await?;
    assert_eq!(revenue, 100 * ORDERS * (ORDERS + 1) / 2);
    println!("each of {ORDERS} orders was charged exactly once: {revenue} cents");
    Ok(())
}
