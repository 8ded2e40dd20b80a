//! The hosts of a connection string, their addresses, and the options of TCP.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, lookup_host};

use super::parameters::Parameters;

pub(super) struct Host {
    /// A name, an IP address, or the directory of a Unix socket. Certificates and password files are matched against it.
    pub(super) name: String,
    /// `hostaddr`, which replaces the lookup of the name.
    ip: Option<IpAddr>,
    pub(super) port: u16,
}

pub(super) enum Endpoint {
    Tcp(SocketAddr),
    Unix(String),
}

impl Host {
    pub(super) fn list(parameters: &Parameters) -> Result<Vec<Host>, String> {
        let [names, ips, ports] = ["host", "hostaddr", "port"].map(|name| parameters.list(name));
        let count = names.len().max(ips.len()).max(1);
        if !names.is_empty() && !ips.is_empty() && names.len() != ips.len() {
            return Err("give as many values for hostaddr as for host".into());
        }
        if ports.len() > 1 && ports.len() != count {
            return Err("give one port, or one for each host".into());
        }
        let host = |at: usize| {
            let [name, ip, port] = [names.get(at), ips.get(at), ports.get(at).or(ports.first())]
                .map(|value| value.copied().filter(|value| !value.is_empty()));
            let port = port.map_or(Some(5432), |port| port.trim().parse().ok());
            Ok(Host {
                name: name.or(ip).unwrap_or("localhost").into(),
                ip: ip
                    .map(str::parse)
                    .transpose()
                    .map_err(|_| "hostaddr must be an IP address")?,
                port: port
                    .filter(|port| *port > 0)
                    .ok_or("the port must be a number from 1 to 65535")?,
            })
        };
        (0..count).map(host).collect()
    }

    fn is_unix(&self) -> bool {
        self.ip.is_none() && self.name.starts_with(['/', '@'])
    }

    /// `host:port`, or the path of a Unix socket.
    pub(super) fn address(&self) -> String {
        let Host { name, port, .. } = self;
        match self.ip {
            Some(ip) => SocketAddr::new(ip, *port).to_string(),
            None if self.is_unix() => format!("{name}/.s.PGSQL.{port}"),
            None => quorate_base::host_port(name, port),
        }
    }

    pub(super) async fn endpoints(&self) -> io::Result<Vec<Endpoint>> {
        let address = self.address();
        if self.is_unix() {
            // `@` stands for the zero byte of Linux's abstract namespace.
            let hidden = address.strip_prefix('@').map(|name| format!("\0{name}"));
            return Ok(vec![Endpoint::Unix(hidden.unwrap_or(address))]);
        }
        let mut found: Vec<SocketAddr> = lookup_host(address).await?.collect();
        found.dedup();
        if found.is_empty() {
            return Err(io::Error::other("the name has no address"));
        }
        Ok(found.into_iter().map(Endpoint::Tcp).collect())
    }
}

pub(super) struct TcpOptions {
    keepalive: Option<TcpKeepalive>,
    user_timeout: Option<Duration>,
}

impl TcpOptions {
    pub(super) fn new(parameters: &Parameters) -> Result<TcpOptions, String> {
        // 0 leaves the choice to the system.
        let number = |name, default: u32| {
            let number = parameters.number(name)?.unwrap_or(default);
            Ok::<_, String>((number > 0).then_some(number))
        };
        let mut keepalive = TcpKeepalive::new();
        if let Some(seconds) = number("keepalives_idle", 60)? {
            keepalive = keepalive.with_time(Duration::from_secs(seconds.into()));
        }
        if let Some(seconds) = number("keepalives_interval", 20)? {
            keepalive = keepalive.with_interval(Duration::from_secs(seconds.into()));
        }
        if let Some(count) = number("keepalives_count", 3)? {
            keepalive = keepalive.with_retries(count);
        }
        Ok(TcpOptions {
            keepalive: number("keepalives", 1)?.map(|_| keepalive),
            user_timeout: number("tcp_user_timeout", 0)?.map(|ms| Duration::from_millis(ms.into())),
        })
    }

    pub(super) async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let socket = SockRef::from(&stream);
        if let Some(keepalive) = &self.keepalive {
            let refused =
                |e| io::Error::other(format!("the system refuses the keepalives_… parameters: {e}"));
            socket.set_tcp_keepalive(keepalive).map_err(refused)?;
        }
        // As in libpq, it has no effect on other systems.
        if self.user_timeout.is_some() {
            #[cfg(target_os = "linux")]
            socket.set_tcp_user_timeout(self.user_timeout)?;
        }
        Ok(stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keepalives_reach_the_socket() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        for (text, expected) in [
            ("user=ann", Some((60, 20, 3))),
            (
                "keepalives_idle=7 keepalives_interval=8 keepalives_count=9",
                Some((7, 8, 9)),
            ),
            ("keepalives=0 keepalives_idle=7", None),
        ] {
            let options = TcpOptions::new(&Parameters::gather(text, &|_| None).unwrap()).unwrap();
            let stream = options.connect(listener.local_addr().unwrap()).await.unwrap();
            let socket = SockRef::from(&stream);
            let found = socket.keepalive().unwrap().then(|| {
                (
                    socket.tcp_keepalive_time().unwrap().as_secs(),
                    socket.tcp_keepalive_interval().unwrap().as_secs(),
                    socket.tcp_keepalive_retries().unwrap(),
                )
            });
            assert_eq!(found, expected, "{text}");
        }
    }
}
