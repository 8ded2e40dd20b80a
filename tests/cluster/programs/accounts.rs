//! Transactions move money between accounts on all shards. Every read must see the same total.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate::client::{Client, Error, Reads, Request};

use super::Run;
use crate::cluster::bank::Picks;
use crate::cluster::settled::Settled;

const ACCOUNTS: u64 = 60;
const OPENING: i64 = 1000;
const TOTAL: i64 = ACCOUNTS.cast_signed() * OPENING;
pub const MOVERS: usize = 2;

/// How many transfers have happened.
#[derive(Default)]
pub struct Record(AtomicU64);

fn account(n: u64) -> String {
    format!("account:{n}")
}

fn all_accounts() -> Vec<String> {
    (0..ACCOUNTS).map(account).collect()
}

pub async fn open(client: &Client) {
    let opening = OPENING.to_string();
    let accounts: Vec<(String, &str)> = all_accounts()
        .into_iter()
        .map(|account| (account, opening.as_str()))
        .collect();
    client.mset(&accounts).await.expect("the cluster is up");
}

/// Moves money, and counts that in the same transaction.
async fn pay(client: &Client, (from, to): (&str, &str), amount: i64) -> Result<(), Error> {
    client
        .transaction(|mut tx| async move {
            let source = tx.get_int(from).await?.unwrap_or(0);
            let target = tx.get_int(to).await?.unwrap_or(0);
            if source < amount {
                return tx.abort("there is too little money");
            }
            tx.set(from, (source - amount).to_string());
            tx.set(to, (target + amount).to_string());
            tx.incr("transfers");
            tx.commit(())
        })
        .await
}

pub async fn transfer(run: Arc<Run>, mover: usize) {
    let mut picks = Picks(mover as u64 + 5);
    while run.load.goes_on() {
        let from = picks.below(ACCOUNTS);
        let to = (from + 1 + picks.below(ACCOUNTS - 1)) % ACCOUNTS;
        let amount = 1 + picks.below(50).cast_signed();
        let paid = pay(&run.client, (&account(from), &account(to)), amount).await;
        if let Settled::Done(()) | Settled::Happened = run.settle(paid).await {
            run.accounts.0.fetch_add(1, Ordering::SeqCst);
            run.load.did("transfers");
        }
    }
}

async fn balances(client: &Client, by_snapshot: bool) -> Result<Vec<i64>, Error> {
    let accounts = all_accounts();
    if by_snapshot {
        let reads = accounts.iter().fold(Reads::new(), Reads::get);
        return client.snapshot(reads).await;
    }
    client.call(Request::read("MGET").key(accounts)).await
}

pub async fn audit(run: Arc<Run>) {
    for turn in 0_u64.. {
        if !run.load.goes_on() {
            return;
        }
        let by_snapshot = turn.is_multiple_of(2);
        if let Some(balances) = run.seen(balances(&run.client, by_snapshot).await) {
            assert_eq!(
                balances.iter().sum::<i64>(),
                TOTAL,
                "by_snapshot: {by_snapshot}, balances: {balances:?}"
            );
            run.load.did("audits");
        }
    }
}

pub async fn check(run: &Run) {
    let balances = balances(&run.client, true).await.expect("the cluster is up");
    assert_eq!(balances.iter().sum::<i64>(), TOTAL, "{balances:?}");
    let transfers: u64 = run.client.get_as("transfers").await.expect("it is counted");
    assert_eq!(transfers, run.accounts.0.load(Ordering::SeqCst));
}
