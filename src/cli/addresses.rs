//! The options that say where the nodes are, and whether to reach them by TLS.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate::config::{ClientEndpoints, ConfigFile};
use quorate::host::tls::{FileError, TlsFiles};

use super::successors;

/// The first nodes of `quorate dev` and `quorate init`.
const DEFAULT: [&str; 3] = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];

#[derive(Debug, Clone, Default, Args)]
pub struct AddressOptions {
    /// Client addresses (host:port) of nodes, not peer addresses, separated by commas. Default: the nodes of `quorate dev`.
    #[arg(
        long,
        alias = "node",
        global = true,
        value_delimiter = ',',
        value_name = "HOST:PORT"
    )]
    pub addr: Vec<String>,
    /// The config file of the cluster, or of one node.
    #[arg(long, global = true, value_name = "FILE", conflicts_with = "addr")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsOptions,
}

/// Whether and how to connect by TLS.
#[derive(Debug, Clone, Default, Args)]
struct TlsOptions {
    /// Connect with TLS. Implied by rediss:// addresses, and by a config file whose client port requires TLS.
    #[arg(long, global = true)]
    tls: bool,
    /// CA certificate (PEM) that issued the nodes' certificates. Default: the one in the config file, or the system trust store.
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate (PEM), for nodes that require one; needs --key.
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key (PEM) of --cert.
    #[arg(long, global = true, value_name = "FILE")]
    key: Option<PathBuf>,
}

/// What an address of --addr says: whether to connect by TLS, as which user, and to which `host:port`.
fn parse(address: &str) -> Result<(bool, Option<&str>, &str), String> {
    let (is_by_tls, rest) = match address.strip_prefix("rediss://") {
        Some(rest) => (true, rest),
        None => (false, address.strip_prefix("redis://").unwrap_or(address)),
    };
    let (user, host) = match rest.rsplit_once('@') {
        Some((user, host)) => (Some(user), host),
        None => (None, rest),
    };
    if user.is_some_and(|user| user.contains(':')) {
        return Err(
            "--addr: leave the password out, because other users of this machine can see it here. Set QUORATE_PASSWORD or --password-file"
                .into(),
        );
    }
    Ok((is_by_tls, user, host.trim_end_matches('/')))
}

/// For a command that would otherwise retry a wrong address for ever.
///
/// # Errors
/// Text for the user.
pub fn require_ports(addresses: &[String]) -> Result<(), String> {
    let has_port = |address: &&String| {
        let parts = address.rsplit_once(':');
        parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0))
    };
    match addresses.iter().find(|address| !has_port(address)) {
        Some(wrong) => Err(format!(
            "--addr: {wrong:?} is no address of a node: write HOST:PORT"
        )),
        None => Ok(()),
    }
}

/// The nodes of a config file, and then those that have taken their places.
fn with_successors(file: &Path) -> Result<ClientEndpoints, String> {
    let mut way = ConfigFile::way_for_clients(file).map_err(|e| e.to_string())?;
    for later in successors::read(file)? {
        if !way.addresses.contains(&later.client) {
            way.addresses.push(later.client);
        }
    }
    Ok(way)
}

pub fn explain(error: &FileError) -> String {
    format!("{error}. Pass the CA certificate with --cacert")
}

impl AddressOptions {
    pub fn has_certificate(&self) -> bool {
        self.tls.cert.is_some()
    }

    /// The way to the nodes, the user in an address, and the files for TLS.
    ///
    /// # Errors
    /// Text for the user: the config file or an option is wrong.
    pub fn way(&self) -> Result<(ClientEndpoints, Option<&str>, Option<TlsFiles>), String> {
        let TlsOptions {
            tls,
            cacert,
            cert,
            key,
        } = &self.tls;
        if cert.is_some() != key.is_some() {
            return Err("--cert and --key must be given together".into());
        }
        let (way, user) = match &self.config {
            Some(file) => (with_successors(file)?, None),
            None => self.given()?,
        };
        let by_tls = way.is_by_tls || *tls || cacert.is_some() || cert.is_some();
        let files = TlsFiles {
            authority: cacert.clone().or(way.authority.clone()),
            certificate: cert.clone().zip(key.clone()),
        };
        Ok((way, user, by_tls.then_some(files)))
    }

    /// The addresses and the files for TLS, for a command whose own clients log in.
    ///
    /// # Errors
    /// As [`AddressOptions::way`].
    pub fn without_login(&self) -> Result<(Vec<String>, Option<TlsFiles>), String> {
        if self.addr.iter().any(|address| address.contains('@')) {
            return Err(
                "--addr: leave out the user and the password, since each application logs in by itself"
                    .into(),
            );
        }
        let (way, _, tls) = self.way()?;
        require_ports(&way.addresses)?;
        Ok((way.addresses, tls))
    }

    /// The way to the nodes in --addr, or to the default ones, and the user in an address.
    fn given(&self) -> Result<(ClientEndpoints, Option<&str>), String> {
        let (mut addresses, mut is_by_tls, mut user) = (Vec::new(), false, None);
        for address in &self.addr {
            let (by_tls, named, host) = parse(address)?;
            addresses.push(host.to_owned());
            is_by_tls |= by_tls;
            user = user.or(named);
        }
        if addresses.is_empty() {
            addresses.extend(DEFAULT.map(String::from));
        }
        let way = ClientEndpoints {
            addresses,
            ids: Vec::new(),
            is_by_tls,
            authority: None,
            password: None,
        };
        Ok((way, user))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_may_name_a_user_but_no_password() {
        assert_eq!(parse("db1:7001"), Ok((false, None, "db1:7001")));
        assert_eq!(
            parse("rediss://ann@db1:7001/"),
            Ok((true, Some("ann"), "db1:7001"))
        );
        let refused = parse("redis://ann:secret@db1:7001").expect_err("others could see it");
        assert!(!refused.contains("secret"), "{refused}");
    }
}
