//! Takes a session's administrative commands to the audit log. An entry waits where its command does: in the burst, or in the transaction.

use std::sync::Arc;

use bytes::Bytes;

use super::multi::Multi;
use super::requests::Session;
use crate::burst::Burst;
use crate::connections::clients::Client;
use crate::observe::audit::Entry;
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_machine::commands::{Auditor, Spec};

/// Logs the commands of a client's scripts.
pub(super) fn auditor(shared: Arc<Shared>, client: Arc<Client>) -> Auditor {
    Auditor(Arc::new(
        move |database: u16, request: &[Bytes], reply: &Reply| {
            let account = client.account();
            if let Some(entry) = shared
                .audit
                .entry_of(Some(&*account), client.address(), database, request)
            {
                entry.log_in_script(reply);
            }
        },
    ))
}

impl Session {
    fn audit_entry(&self, request: &[Bytes]) -> Option<Entry> {
        let queued = self.transaction.multi().map(Multi::database);
        let database = queued.unwrap_or(self.state.database);
        self.shared
            .audit
            .entry(&self.state.login, self.client.address(), database, request)
    }

    /// For a request outside a burst, which has just been run, refused or queued.
    pub(super) fn audit(&mut self, request: &[Bytes], reply: &Reply) {
        let Some(mut entry) = self.audit_entry(request) else {
            return;
        };
        match self.transaction.multi_mut() {
            Some(multi) if !reply.is_error() => {
                entry.queued_at = multi.len().checked_sub(1);
                multi.audited.push(entry);
            }
            _ => entry.log(reply),
        }
    }

    /// For the request that becomes the burst's next item.
    #[inline]
    pub(super) fn audit_next(&self, spec: &Spec, request: &[Bytes], burst: &mut Burst) {
        if spec.is_audited() {
            burst.audited.add(burst.items.len(), self.audit_entry(request));
        }
    }
}
