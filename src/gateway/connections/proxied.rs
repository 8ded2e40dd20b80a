//! Whether a client has come through a proxy, and on which kind of lane.

use super::clients::Client;
use quorate_host::lanes::Purpose;

impl Client {
    pub(crate) fn note_proxy(&self, address: String) {
        self.proxy.get_or_init(|| address);
    }

    #[must_use]
    pub(crate) fn proxy(&self) -> Option<&str> {
        self.proxy.get().map(String::as_str)
    }

    pub(crate) fn note_lane(&self, purpose: Purpose) {
        self.lane.get_or_init(|| purpose);
    }

    pub(crate) fn is_lane(&self) -> bool {
        self.lane.get().is_some()
    }

    /// Whether it runs single steps of a connection that is listed at another node.
    pub(crate) fn is_guest(&self) -> bool {
        self.lane.get() == Some(&Purpose::Guest)
    }
}
