//! A place in a server's history.

/// Servers before Redis 4 tell no ids, and some managed services nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct Position {
    pub(super) id: Option<String>,
    /// The history's id before the last failover.
    pub(super) earlier: Option<String>,
    pub offset: Option<u64>,
}

impl Position {
    /// Whether the offset counts in this history.
    pub(crate) fn is_in(&self, history: &str) -> bool {
        self.id.as_ref().is_none_or(|id| id == history)
    }

    /// Whether the server is known to have had this history.
    pub(crate) fn continues(&self, history: &str) -> bool {
        [&self.id, &self.earlier]
            .into_iter()
            .flatten()
            .any(|id| id == history)
    }
}
