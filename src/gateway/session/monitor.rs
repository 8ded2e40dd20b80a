//! `MONITOR`, for one connection. `observe/monitors.rs` shows it the requests of all clients.

use bytes::Bytes;

use super::requests::Session;
use quorate_base::Reply;

impl Session {
    /// `MONITOR`.
    pub(super) fn monitor(&mut self) -> Reply {
        if self.monitors {
            return Reply::ok();
        }
        if self
            .listener
            .as_ref()
            .is_some_and(|listener| !listener.to.is_empty())
        {
            return Reply::err("ERR MONITOR is not allowed on a subscribed connection: UNSUBSCRIBE first");
        }
        self.listener = Some(self.shared.monitors.begin(self.state.id));
        self.monitors = true;
        self.client.note(|seen| seen.monitors = true);
        // The right may have been withdrawn after it was checked, and before the connection was there to be found.
        if let Err(reply) = self.permit(&[Bytes::from_static(b"monitor")]) {
            self.stop_monitoring();
            return reply;
        }
        Reply::ok()
    }

    /// Ends `MONITOR`, if it is on.
    pub(super) fn stop_monitoring(&mut self) {
        if std::mem::take(&mut self.monitors) {
            self.shared.monitors.end();
            self.listener = None;
            self.client.note(|seen| seen.monitors = false);
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.stop_monitoring();
    }
}
