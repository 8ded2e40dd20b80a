//! Tells subscribers that they may have missed something. Messages and keyspace events of other nodes come over the links, so they are lost
//! while a link is down, although the subscriber's own connection goes on.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::PubSub;
use crate::base::MISSED_CHANNEL;
use crate::cluster::rpc::router::Router;

/// How often to look for lost links.
const LOOK: Duration = Duration::from_millis(100);

/// Publishes a message on [`MISSED_CHANNEL`] at this node when a link ends or begins, as long as the node runs.
pub async fn run(pubsub: PubSub, router: Router) {
    let mut new_links = router.watch_links();
    let mut before = BTreeSet::new();
    loop {
        // A link may end and begin again between two looks.
        let is_new = match timeout(LOOK, new_links.changed()).await {
            Ok(Ok(())) => true,
            Ok(Err(_)) => return,
            Err(_) => false,
        };
        let now = BTreeSet::from_iter(router.linked());
        if is_new || now != before {
            pubsub.tell(&Bytes::from_static(MISSED_CHANNEL), &Bytes::from_static(b"links"));
        }
        before = now;
    }
}
