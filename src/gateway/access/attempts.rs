//! Logins that fail: the log tells of them, and further logins from the same address have to wait, also right ones. Otherwise a client that
//! guesses passwords would know from a late answer that it was wrong, and go on by another connection.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use quorate_base::bounds::FAILED_ORIGINS_MAX;

/// The first 10 failures of an address have no consequences.
const FREE: u32 = 10;
/// What each further one adds to the wait, and the longest wait.
const STEP: Duration = Duration::from_millis(20);
/// Clients have time-outs of half a second and more, and one of them may go on with an old password.
const WAIT_MAX: Duration = Duration::from_millis(200);
/// After this time without a failure, an address begins anew.
const KEPT_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
struct Failures {
    count: u32,
    last: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Attempts {
    by_origin: Mutex<BTreeMap<IpAddr, Failures>>,
}

/// Where a client with this address and port comes from. Who has one IPv6 address usually has its whole network, so that counts as one.
fn origin(client: &str) -> Option<IpAddr> {
    let ip = client.parse::<SocketAddr>().ok()?.ip().to_canonical();
    Some(match ip {
        IpAddr::V4(_) => ip,
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
    })
}

impl Attempts {
    /// Counts and logs a failed login of the client with this address. `user` is `None` if there is no user with the name that was given: it
    /// may be a password in the wrong place.
    pub(crate) fn note(&self, client: &str, user: Option<&[u8]>) {
        let count = self.count(client);
        // Somebody who guesses passwords must not fill the log.
        if count > FREE && !count.is_power_of_two() {
            return;
        }
        let user = match user {
            Some(user) => format!("the user {:?}", String::from_utf8_lossy(user)),
            None => "an unknown user".into(),
        };
        tracing::warn!(
            client,
            "authentication failed for {user}. Failures from this address: {count}"
        );
    }

    /// Counts a failure, and returns how many the client's address has had.
    pub(super) fn count(&self, client: &str) -> u32 {
        let Some(origin) = origin(client) else { return 1 };
        let now = Instant::now();
        let mut all = self.by_origin.lock();
        if FAILED_ORIGINS_MAX.is_reached(all.len()) && !all.contains_key(&origin) {
            let oldest = all.iter().min_by_key(|(_, failures)| failures.last);
            if let Some(oldest) = oldest.map(|(origin, _)| *origin) {
                all.remove(&oldest);
            }
        }
        let failures = all.entry(origin).or_insert(Failures { count: 0, last: now });
        if now - failures.last >= KEPT_FOR {
            failures.count = 0;
        }
        failures.count = failures.count.saturating_add(1);
        failures.last = now;
        failures.count
    }

    fn wait(&self, client: &str) -> Option<Duration> {
        let failures = *self.by_origin.lock().get(&origin(client)?)?;
        let more = failures.count.saturating_sub(FREE);
        (more > 0 && failures.last.elapsed() < KEPT_FOR).then(|| (STEP * more).min(WAIT_MAX))
    }

    /// Waits until a login of the client with this address may be checked.
    pub(crate) async fn pass(&self, client: &str) {
        if let Some(wait) = self.wait(client) {
            tokio::time::sleep(wait).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_address_that_fails_often_waits_and_not_for_ever() {
        let attempts = Attempts::default();
        for port in 0..FREE {
            attempts.note(&format!("192.0.2.1:{port}"), None);
        }
        assert_eq!(attempts.wait("192.0.2.1:9"), None);
        attempts.note("[::ffff:192.0.2.1]:1", Some(b"ann"));
        assert_eq!(attempts.wait("192.0.2.1:9"), Some(STEP));
        assert_eq!(attempts.wait("192.0.2.2:9"), None);
        for _ in 0..100 {
            attempts.note("192.0.2.1:1", None);
        }
        let begun = Instant::now();
        attempts.pass("192.0.2.1:9").await;
        assert!(begun.elapsed() >= WAIT_MAX && begun.elapsed() < 2 * WAIT_MAX);
        tokio::time::advance(KEPT_FOR).await;
        assert_eq!(attempts.wait("192.0.2.1:9"), None);
        attempts.note("192.0.2.1:1", None);
        assert_eq!(attempts.wait("192.0.2.1:9"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_remembered_addresses_is_bounded() {
        let attempts = Attempts::default();
        for network in 0..2 * FAILED_ORIGINS_MAX.get() {
            attempts.note(&format!("[2001:db8:0:{network:x}::1]:1"), None);
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        assert_eq!(attempts.by_origin.lock().len(), FAILED_ORIGINS_MAX.get());
        assert_eq!(origin("[2001:db8::1]:1"), origin("[2001:db8::ffff:2]:3"));
        FAILED_ORIGINS_MAX.assert_reached();
    }
}
