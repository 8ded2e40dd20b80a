//! Registers the clients' feeds with the users (`machine/users.rs`). A change of the users holds on all nodes when it returns, so every
//! gateway guards a feed's key, and commits each transaction by itself, before the feed has its first entry.

use crate::node::Node;
use quorate_base::limits::FEEDS_MAX;
use quorate_base::{Error, Result};
use quorate_host::random_u64;
use quorate_machine::feed::Filter;

impl Node {
    /// Returns false if the cluster has too many feeds. A registered feed is registered again, since not all nodes may have heard of it.
    pub(super) async fn register_feed(&self, filter: &Filter) -> Result<bool> {
        loop {
            let users = self.newest_users().await?;
            if users.feeds().filter(|other| other.id != filter.id).count() >= FEEDS_MAX {
                return Ok(false);
            }
            let change = users.with_feed(random_u64(), filter);
            let change = change.map_err(|e| Error::Invalid(e.to_string()))?;
            if self.change_users(change).await? {
                return Ok(true);
            }
        }
    }

    /// Removes the registrations of feeds whose keys are gone. An ended feed still has entries to guard.
    pub(super) async fn forget_dropped_feeds(&self) -> Result<()> {
        let filters: Vec<Filter> = self.users().get().feeds().collect();
        let mut gone = Vec::new();
        for filter in filters {
            if self.find_feed(&filter).await?.is_none() {
                gone.push(filter.id);
            }
        }
        while !gone.is_empty() {
            let change = self.newest_users().await?.without_feeds(random_u64(), &gone);
            if self.change_users(change).await? {
                break;
            }
        }
        Ok(())
    }
}
