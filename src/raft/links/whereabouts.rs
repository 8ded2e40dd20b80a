//! Where a peer is. Its host name may get another IP address while the peer is away, so the name is looked up for each attempt to connect.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

/// How long an attempt to connect waits for a look-up. Without an answer from its server, one takes much longer.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(1);

type ResolvedAddresses = io::Result<Vec<SocketAddr>>;

/// The address of a peer.
pub(super) struct Whereabouts {
    /// `host:port`, with an IP address or a name.
    address: String,
    /// IP addresses from the last look-up that found any.
    known: Vec<SocketAddr>,
    /// The look-up under way. There is only one at a time, however long it takes.
    looking: Option<BoxFuture<'static, ResolvedAddresses>>,
    look_up: fn(String) -> BoxFuture<'static, ResolvedAddresses>,
}

impl Whereabouts {
    pub(crate) fn new(address: String) -> Whereabouts {
        Whereabouts {
            known: address.parse().into_iter().collect(),
            address,
            looking: None,
            look_up: |name| async move { quorate_host::look_up(&name).await }.boxed(),
        }
    }

    /// The peer's IP addresses. If they can't be looked up now, those that it had before, so that nodes find each other again while no
    /// names can be looked up.
    ///
    /// # Errors
    /// The name was never found.
    pub(crate) async fn find(&mut self) -> io::Result<&[SocketAddr]> {
        if self.address.parse::<SocketAddr>().is_ok() {
            return Ok(&self.known);
        }
        let start = || (self.look_up)(self.address.clone());
        let looking = self.looking.get_or_insert_with(start);
        let found = tokio::time::timeout(LOOK_UP_TIMEOUT, looking).await;
        if found.is_ok() {
            self.looking = None;
        }
        let late = || {
            io::Error::new(
                io::ErrorKind::TimedOut,
                format!("DNS lookup of {} timed out", self.address),
            )
        };
        match found.unwrap_or_else(|_| Err(late())) {
            Ok(found) => self.known = found,
            Err(e) if self.known.is_empty() => return Err(e),
            Err(_) => {}
        }
        Ok(&self.known)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    thread_local! {
        /// The results of the next look-ups, the last one first. Without any, a look-up never ends.
        static NEXT: RefCell<Vec<ResolvedAddresses>> = const { RefCell::new(Vec::new()) };
    }

    fn ip(last: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, last], 7101))
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_is_looked_up_each_time_and_its_last_address_stays_known() {
        let unknown = || Err(io::Error::other("unknown"));
        NEXT.set(vec![unknown(), Ok(vec![ip(2)]), Ok(vec![ip(1)]), unknown()]);
        let mut place = Whereabouts::new("db2:7101".into());
        place.look_up = |name| {
            assert_eq!(name, "db2:7101");
            let next = NEXT.with_borrow_mut(Vec::pop);
            async move {
                match next {
                    Some(found) => found,
                    None => std::future::pending().await,
                }
            }
            .boxed()
        };
        assert!(place.find().await.is_err(), "a container that starts first");
        assert_eq!(place.find().await.expect("found"), [ip(1)]);
        assert_eq!(place.find().await.expect("found"), [ip(2)], "the peer has moved");
        assert_eq!(place.find().await.expect("known"), [ip(2)], "no names are found");
        assert_eq!(place.find().await.expect("known"), [ip(2)], "no answer");
        NEXT.set(vec![Ok(vec![ip(3)])]);
        assert_eq!(
            place.find().await.expect("known"),
            [ip(2)],
            "the same look-up goes on"
        );
    }

    #[tokio::test]
    async fn an_ip_address_needs_no_look_up() {
        let mut place = Whereabouts::new(ip(1).to_string());
        place.look_up = |_| unreachable!("it is known");
        assert_eq!(place.find().await.expect("known"), [ip(1)]);
    }
}
