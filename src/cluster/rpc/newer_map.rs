//! Looks for a newer cluster map at once. A request whose keys have moved to another shard can't wait until a pulse tells of it.

use tokio::time::Instant;

use super::messages::{PeerReply, PeerRequest};
use super::router::Router;
use quorate_base::GroupId;
use quorate_machine::{Read, Seen};

impl Router {
    /// Asks the first coordinator for a newer map than the known one. Callers that come while an answer is awaited share the next one.
    pub(crate) async fn look_for_map(&self, limit: Instant) {
        let (came, known) = (Instant::now(), self.map());
        let mut looked = known.looked.lock().await;
        if looked.is_some_and(|at| at >= came) {
            return;
        }
        *looked = Some(Instant::now());
        let request = PeerRequest::Read(Read::Map(known.get().epoch));
        let reply = self.ask(GroupId::Coordinator(0), &request, limit).await;
        if let Ok(PeerReply::Seen(Seen::Map(Some(map)))) = reply {
            known.learn(*map);
        }
    }
}
