//! Tells the service manager that has started this process when its nodes serve clients, that they make progress, and that they stop.
//! systemd names a socket for that in the environment (`sd_notify(3)`). Without one, nothing is told.

use std::io;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use quorate::gateway::Server;
use tokio::sync::watch;

/// How many times the nodes show progress in the time after which the service manager restarts them.
const SIGNS: u32 = 3;

pub struct Manager {
    socket: Option<(UnixDatagram, SocketAddr)>,
    /// Without a sign of progress for this time, the service manager restarts the process.
    watchdog: Option<Duration>,
}

impl Manager {
    /// The service manager that the environment names, if there is one.
    pub fn find() -> Manager {
        let get = |name: &str| std::env::var(name).ok();
        let socket = get("NOTIFY_SOCKET").and_then(|name| {
            let opened = address(&name).and_then(|to| Ok((UnixDatagram::unbound()?, to)));
            opened
                .inspect_err(|e| tracing::warn!("NOTIFY_SOCKET={name} cannot be used: {e}"))
                .ok()
        });
        Manager {
            socket,
            watchdog: watchdog(get, std::process::id()),
        }
    }

    /// Tells a state, such as `READY=1`.
    pub fn tell(&self, state: &str) {
        if let Some((socket, to)) = &self.socket
            && let Err(e) = socket.send_to_addr(state.as_bytes(), to)
        {
            tracing::warn!("cannot send {state:?} to the service manager (sd_notify): {e}");
        }
    }

    /// Tells regularly that the nodes make progress, as long as all of them do. Never returns.
    pub async fn keep_notifying(&self, servers: &[Server]) {
        let Some(limit) = self.watchdog else {
            return std::future::pending().await;
        };
        let mut pulses: Vec<watch::Receiver<u64>> = servers.iter().map(Server::pulse).collect();
        loop {
            for pulse in &mut pulses {
                // Earlier beats don't count: the node may have hung since.
                pulse.mark_unchanged();
                if pulse.changed().await.is_err() {
                    // The node has ended.
                    return std::future::pending().await;
                }
            }
            self.tell("WATCHDOG=1");
            tokio::time::sleep(limit / SIGNS).await;
        }
    }
}

/// The address of a socket: a path, or a name without a file after `@`.
fn address(name: &str) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.strip_prefix('@') {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}

/// The time limit for signs of progress, if the environment has one for the process `me`.
fn watchdog(get: impl Fn(&str) -> Option<String>, me: u32) -> Option<Duration> {
    let is_for_me = get("WATCHDOG_PID").is_none_or(|pid| pid == me.to_string());
    let limit: u64 = get("WATCHDOG_USEC")?.parse().ok()?;
    (is_for_me && limit > 0).then(|| Duration::from_micros(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_arrive_at_sockets_with_and_without_a_file() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let path = dir.path().join("notify");
        let nameless = format!("@quorate-test-{}", std::process::id());
        for name in [path.to_str().expect("a plain name"), nameless.as_str()] {
            let to = address(name).expect("a valid name");
            let service_manager = UnixDatagram::bind_addr(&to).expect("the name is free");
            let socket = UnixDatagram::unbound().expect("a socket can be made");
            let manager = Manager {
                socket: Some((socket, to)),
                watchdog: None,
            };
            manager.tell("READY=1");
            let mut heard = [0; 16];
            let count = service_manager.recv(&mut heard).expect("it was told");
            assert_eq!(&heard[..count], b"READY=1", "{name}");
        }
    }

    #[test]
    fn the_watchdog_of_another_process_does_not_count() {
        let limit = |pid: Option<&str>, micros: &str| {
            let get = |name: &str| match name {
                "WATCHDOG_PID" => pid.map(String::from),
                _ => Some(micros.into()),
            };
            watchdog(get, 7)
        };
        assert_eq!(limit(Some("7"), "30000000"), Some(Duration::from_secs(30)));
        assert_eq!(limit(None, "1000"), Some(Duration::from_millis(1)));
        assert_eq!(limit(Some("8"), "30000000"), None);
        assert_eq!(limit(None, "0"), None);
    }
}
