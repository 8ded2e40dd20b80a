//! What other tasks tell a connection.

/// A signal from another task to a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signal {
    Kill,
    /// End the connection as soon as the running commands are answered, because the node stops.
    Leave,
    /// End the blocked command as if it had timed out.
    TimeOut,
    /// End the blocked command with an error.
    Unblock,
    /// The inbox is not empty.
    Inbox,
}

impl Signal {
    /// Whether the connection ends by it. Such a signal stays.
    #[must_use]
    pub(crate) fn is_last(self) -> bool {
        matches!(self, Signal::Kill | Signal::Leave)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::connections::clients::Clients;
    use quorate_base::Reply;

    #[tokio::test]
    async fn a_connection_that_has_to_end_can_only_be_killed_instead() {
        let clients = Clients::default();
        let client = clients.enter(1, "192.0.2.1:5".into(), String::new());
        assert!(!client.has_to_end());
        clients.dismiss();
        client.begin_wait();
        assert_eq!(clients.unblock(&[Bytes::from_static(b"1")]), Reply::Int(1));
        assert_eq!(client.signal(false).await, Signal::Leave);
        assert!(client.has_to_end() && !client.is_killed());
        clients.kill_all(&[1].into());
        assert_eq!(client.signal(false).await, Signal::Kill);
        assert!(client.has_to_end() && client.is_killed());
    }
}
