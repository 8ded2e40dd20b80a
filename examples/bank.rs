//! A bank whose accounts are spread over all shards. Whichever nodes die, its total stays the same, and each transfer happens once.
//! `docs/tutorial.md` runs it while nodes are killed.
//!
//! ```console
//! $ cargo run --example bank -- open     # creates the accounts
//! $ cargo run --example bank -- run      # moves money until Ctrl-C or `kill`
//! $ cargo run --example bank -- audit    # adds up all accounts
//! ```
//!
//! `QUORATE_ADDR` has the addresses of some nodes, separated by commas.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use quorate::client::{Client, Error, Request, Transaction};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

type Outcome = Result<(), Box<dyn std::error::Error>>;

const ACCOUNTS: i64 = 100;
const OPENING_BALANCE: i64 = 1000;
/// How many transfers are under way at a time.
const TELLERS: i64 = 4;
/// How long the cluster remembers the id of a transfer. It must be longer than any outage.
const REMEMBERED: Duration = Duration::from_secs(86_400);

static ACKNOWLEDGED: AtomicI64 = AtomicI64::new(0);
static STOPPING: AtomicBool = AtomicBool::new(false);

fn account(number: i64) -> String {
    format!("bank:account:{}", number % ACCOUNTS)
}

/// Moves money between two accounts, which are usually on different shards, and counts the transfer in a third key.
async fn transfer(client: &Client, run: i64, number: i64) -> Result<(), Error> {
    let (from, to) = (&account(number * 7), &account(number * 13 + 1));
    // Runs again if another teller changes the balance before the commit.
    let body = |mut tx: Transaction| async move {
        let balance = tx.get_int(from).await?.unwrap_or(0);
        let amount = balance.min(1 + number % 47);
        tx.decrby(from, amount);
        tx.incrby(to, amount);
        tx.incr(format!("bank:run:{run}:transfers"));
        tx.commit(())
    };
    let id = format!("bank:run:{run}:transfer:{number}");
    client.transaction_once(id, REMEMBERED, body).await?;
    Ok(())
}

async fn teller(client: Client, run: i64, mut number: i64) -> Result<(), Error> {
    while !STOPPING.load(Ordering::Relaxed) {
        // The client rides out a failover by itself, but gives up after 15 s. Because of its id, a transfer is safe to repeat even then.
        while let Err(error) = transfer(&client, run, number).await {
            let may_pass = matches!(
                error,
                Error::Retry(_) | Error::Aborted(_) | Error::Unavailable(_) | Error::Unknown { .. }
            );
            if !may_pass || STOPPING.load(Ordering::Relaxed) {
                return Err(error);
            }
            println!("transfer {number} will be repeated: {error}");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        ACKNOWLEDGED.fetch_add(1, Ordering::Relaxed);
        number += TELLERS;
    }
    Ok(())
}

async fn open(client: &Client) -> Outcome {
    let accounts: Vec<_> = (0..ACCOUNTS)
        .map(|n| (account(n), OPENING_BALANCE.to_string()))
        .collect();
    client.mset(&accounts).await?;
    audit(client).await
}

async fn run(client: &Client) -> Outcome {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    audit(client).await?;
    let run = client.incr_by("bank:runs", 1).await?;
    let mut tellers: JoinSet<_> = (0..TELLERS).map(|n| teller(client.clone(), run, n)).collect();
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    while !tellers.is_empty() {
        tokio::select! {
            Some(ended) = tellers.join_next() => ended??,
            _ = seconds.tick() => println!("{} transfers", ACKNOWLEDGED.load(Ordering::Relaxed)),
            _ = interrupt.recv() => STOPPING.store(true, Ordering::Relaxed),
            _ = terminate.recv() => STOPPING.store(true, Ordering::Relaxed),
        }
    }
    let counted: Option<i64> = client.get_as(format!("bank:run:{run}:transfers")).await?;
    let (acknowledged, counted) = (ACKNOWLEDGED.load(Ordering::Relaxed), counted.unwrap_or(0));
    println!("{acknowledged} transfers were acknowledged, and the cluster has counted {counted}");
    if acknowledged != counted {
        return Err("transfers were lost or repeated".into());
    }
    Ok(())
}

/// One `MGET` reads all shards at the same moment, so it never sees half of a transfer.
async fn audit(client: &Client) -> Outcome {
    let accounts: Vec<String> = (0..ACCOUNTS).map(account).collect();
    let balances: Vec<Option<i64>> = client.call(Request::read("MGET").key(accounts)).await?;
    let total: Option<i64> = balances.iter().copied().sum();
    let total = total.ok_or("accounts are missing: `bank open` creates them")?;
    let richest = balances.iter().flatten().max().unwrap_or(&0);
    println!("total: {total} in {ACCOUNTS} accounts, of which the richest has {richest}");
    if total != ACCOUNTS * OPENING_BALANCE {
        return Err("the total has changed".into());
    }
    Ok(())
}

async fn bank() -> Outcome {
    let nodes =
        std::env::var("QUORATE_ADDR").unwrap_or("127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003".into());
    let nodes: Vec<&str> = nodes.split(',').collect();
    let connecting = Client::connect(&nodes);
    match std::env::args().nth(1).as_deref() {
        Some("open") => open(&connecting.await?).await,
        Some("run") => run(&connecting.await?).await,
        Some("audit") => audit(&connecting.await?).await,
        _ => Err("say what to do: open, run or audit".into()),
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    if let Err(error) = bank().await {
        eprintln!("bank: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
