//! A shop. An order takes a piece from the stock and leaves a message in an outbox, a stream from which senders deliver. Programs of
//! customers end at any moment and order again; senders end with messages in their hands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate::client::{Client, Consumer, Delivered, Entry, Error, Value};
use tokio::time::timeout;

use super::Run;
use crate::cluster::bank::Picks;
use crate::cluster::settled::Settled;

pub const CUSTOMERS: usize = 3;
pub const SENDERS: usize = 2;
/// Pieces of each article. Few, so that customers often want the last one.
const PIECES: i64 = 20;
/// How long orders are remembered: longer than any customer goes on trying.
const KEPT: Duration = Duration::from_secs(3600);
const SOLD_OUT: &str = "sold out";
/// Of so many orders, one is begun by a program that ends, and of so many messages, one is taken by such a program.
const DIES_EVERY: u64 = 5;
/// The longest life of such a customer's program, in milliseconds. An order takes about half of it.
const LIFE_MS: u64 = 40;
/// For how long a sender waits before it looks whether there is anything left to do.
const WAIT: Duration = Duration::from_millis(200);

#[derive(Default)]
pub struct Record {
    /// Orders that have happened, with their articles.
    ordered: Mutex<BTreeMap<String, u64>>,
    delivered: Mutex<BTreeSet<String>>,
    /// Customers who order nothing more.
    gone: AtomicUsize,
}

impl Record {
    fn is_all_delivered(&self) -> bool {
        let all_gone = self.gone.load(Ordering::SeqCst) == CUSTOMERS;
        all_gone && self.delivered.lock().len() == self.ordered.lock().len()
    }
}

pub async fn open(client: &Client) {
    let created = client.xgroup_create("outbox", "senders", "0").await;
    created.expect("the cluster is up");
}

fn marker(order: &str) -> String {
    format!("done:{order}")
}

fn stock(article: u64) -> String {
    format!("stock:{article}")
}

async fn order_once(client: &Client, order: &str, article: u64) -> Result<Option<()>, Error> {
    let stock = &stock(article);
    client
        .transaction_once(marker(order), KEPT, |mut tx| async move {
            let left = tx.get_int(stock).await?.unwrap_or(PIECES);
            if left == 0 {
                return tx.abort(SOLD_OUT);
            }
            tx.set(stock, (left - 1).to_string());
            tx.xadd("outbox", "*", ("order", order));
            tx.commit(())
        })
        .await
}

/// Orders until it is certain what became of it. Returns whether there was a piece left.
async fn order(run: &Run, order: &str, article: u64) -> bool {
    while run.load.may_finish() {
        match run.settle(order_once(&run.client, order, article).await).await {
            Settled::Done(_) | Settled::Happened => return true,
            Settled::Refused(Error::Aborted(why)) if why == SOLD_OUT => {
                // An earlier try, by a program that has ended, may have got the last piece after this one had looked for the marker.
                if let Some(there) = run.seen(run.client.exists(&[marker(order)]).await) {
                    return there == 1;
                }
            }
            Settled::Refused(_) => {}
        }
    }
    false
}

pub async fn buy(run: Arc<Run>, customer: usize) {
    let (mut picks, mut article) = (Picks(customer as u64 + 3), 0);
    for n in 0_u64.. {
        if !run.load.goes_on() {
            break;
        }
        let id = format!("order:{customer}:{n}");
        if n.is_multiple_of(DIES_EVERY) {
            let life = Duration::from_millis(picks.below(LIFE_MS));
            // The program ends here, and what it has heard is lost.
            let _ = timeout(life, order_once(&run.client, &id, article)).await;
        }
        if order(&run, &id, article).await {
            run.shop.ordered.lock().insert(id, article);
            run.load.did("orders");
        } else {
            article += 1;
        }
    }
    run.shop.gone.fetch_add(1, Ordering::SeqCst);
}

pub async fn deliver(run: Arc<Run>, sender: usize) {
    let start = || -> Consumer {
        let name = format!("sender:{sender}");
        run.client.consumer("outbox", "senders", name)
    };
    let (mut messages, mut taken) = (start(), 0_u64);
    while run.load.may_finish() && !run.shop.is_all_delivered() {
        let Ok(next) = timeout(WAIT, messages.next()).await else {
            continue;
        };
        match run.seen(next) {
            None => {}
            Some(Delivered::Entry(message)) => {
                taken += 1;
                if taken.is_multiple_of(DIES_EVERY) {
                    messages = start();
                } else {
                    send(&run, &message).await;
                }
            }
            Some(other) => panic!("no message was deleted: {other:?}"),
        }
    }
}

/// Delivers a message, and acknowledges it in the same transaction.
async fn send(run: &Run, message: &Entry) {
    let fields: BTreeMap<String, String> = message.fields().expect("it has an order");
    let (order, id) = (&fields["order"], &message.id);
    while run.load.may_finish() {
        let sending = run.client.transaction(|mut tx| async move {
            tx.hincrby("delivered", order, 1);
            tx.xack("outbox", "senders", id);
            tx.commit(())
        });
        if let Settled::Done(()) | Settled::Happened = run.settle(sending.await).await {
            let is_new = run.shop.delivered.lock().insert(order.clone());
            assert!(is_new, "{order} was delivered twice");
            run.load.did("deliveries");
            return;
        }
    }
}

pub async fn check(run: &Run) {
    let ordered = run.shop.ordered.lock().clone();
    let delivered: BTreeMap<String, i64> = run.client.hgetall("delivered").await.expect("the cluster is up");
    let once: BTreeMap<String, i64> = ordered.keys().map(|order| (order.clone(), 1)).collect();
    assert_eq!(delivered, once, "each order is delivered once");
    let mut sold: BTreeMap<u64, i64> = BTreeMap::new();
    for article in ordered.into_values() {
        *sold.entry(article).or_default() += 1;
    }
    for (article, sold) in sold {
        let left: i64 = run.client.get_as(stock(article)).await.expect("it is counted");
        assert!(left >= 0, "{left} pieces of {article}");
        assert_eq!(
            left + sold,
            PIECES,
            "{left} pieces of {article} are left, {sold} were sold"
        );
    }
    let pending = run.client.xpending("outbox", "senders", ()).await;
    let (pending, _, _, _): (i64, Value, Value, Value) = pending.expect("the cluster is up");
    assert_eq!(pending, 0, "messages are still to be acknowledged");
}
