//! How a client gets to its nodes: by plain TCP, or by TLS; and what its addresses say about that.

use std::sync::Arc;

use super::{Client, Credentials, Options};
use crate::error::{Error, Result};
use quorate_host::tls::Connector;
pub use quorate_host::tls::TlsFiles as Tls;
use quorate_host::{Network, Tcp};

/// An address such as `rediss://ann:secret@db1:7001`.
#[derive(Debug, PartialEq)]
pub struct ParsedAddress {
    /// `host:port`.
    pub host: String,
    pub is_by_tls: bool,
    pub credentials: Option<Credentials>,
}

/// Text in which `%2F` stands for a slash, and so on.
fn decoded(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(code, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

/// The user and the password before the host in an address.
fn credentials(text: &str) -> Option<Credentials> {
    let (user, password) = text.split_once(':').unwrap_or((text, ""));
    let user = if user.is_empty() { "default" } else { user };
    Some(Credentials::new(decoded(user)?, decoded(password)?))
}

pub fn parse(address: &str) -> Result<ParsedAddress> {
    let (scheme, rest) = address.split_once("://").unwrap_or(("redis", address));
    let (user, host) = match rest.rsplit_once('@') {
        Some((user, host)) => (Some(user), host),
        None => (None, rest),
    };
    let host = host.trim_end_matches('/');
    // Errors show nothing else of the address, since that may have a password.
    let shown = host.split(['/', '?']).next().unwrap_or_default();
    let wrong = |why: &str| Error::Invalid(format!("{shown}: {why}"));
    if !matches!(scheme, "redis" | "rediss") {
        return Err(wrong("the address must begin with redis:// or rediss://"));
    }
    if shown != host {
        return Err(wrong("only a host and a port may follow the scheme and the user"));
    }
    let decode = |user| credentials(user).ok_or_else(|| wrong("write % as %25 in the user and the password"));
    Ok(ParsedAddress {
        host: host.into(),
        is_by_tls: scheme == "rediss",
        credentials: user.map(decode).transpose()?,
    })
}

impl Client {
    /// As [`Client::connect`], with other [`Options`] than the default ones.
    ///
    /// # Errors
    /// As [`Client::connect`], with [`Options::timeout`] as the time limit.
    pub async fn connect_with<A: ToString>(addresses: &[A], options: Options) -> Result<Client> {
        Client::connect_by(addresses, options, None, None).await
    }

    /// As [`Client::connect_with`], by TLS, with certificates from files. If nodes want a certificate, the client is the user with its
    /// name.
    ///
    /// # Errors
    /// As [`Client::connect_with`]; also [`Error::Invalid`] if a file can't be used.
    pub async fn connect_tls<A: ToString>(addresses: &[A], options: Options, tls: &Tls) -> Result<Client> {
        Client::connect_by(addresses, options, Some(tls), None).await
    }

    /// Connects by TLS if there are files for it or an address says so. Without credentials, those in the addresses count.
    pub(super) async fn connect_by<A: ToString>(
        addresses: &[A],
        options: Options,
        tls: Option<&Tls>,
        mut credentials: Option<Credentials>,
    ) -> Result<Client> {
        let (mut hosts, mut is_by_tls) = (Vec::new(), tls.is_some());
        for address in addresses {
            let place = parse(&address.to_string())?;
            hosts.push(place.host);
            is_by_tls |= place.is_by_tls;
            credentials = credentials.or(place.credentials);
        }
        let network: Arc<dyn Network> = if is_by_tls {
            let connector = Connector::new(tls.unwrap_or(&Tls::default()));
            Arc::new(connector.map_err(|e| Error::Invalid(e.to_string()))?)
        } else {
            Arc::new(Tcp)
        };
        Client::connect_within(None, network, &hosts, credentials, options).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(host: &str, is_by_tls: bool, user: Option<(&str, &str)>) -> ParsedAddress {
        ParsedAddress {
            host: host.into(),
            is_by_tls,
            credentials: user.map(|(name, password)| Credentials::new(name, password)),
        }
    }

    #[test]
    fn addresses_may_be_urls() {
        assert_eq!(parse("db1:7001"), Ok(place("db1:7001", false, None)));
        assert_eq!(parse("redis://db1:7001"), Ok(place("db1:7001", false, None)));
        assert_eq!(parse("rediss://[::1]:7001/"), Ok(place("[::1]:7001", true, None)));
        let ann = Some(("ann", "a:b@c/d%"));
        assert_eq!(
            parse("rediss://ann:a:b%40c%2Fd%25@db1:1"),
            Ok(place("db1:1", true, ann))
        );
        assert_eq!(
            parse("redis://:x@db1:1"),
            Ok(place("db1:1", false, Some(("default", "x"))))
        );
        assert_eq!(
            parse("redis://ann@db1:1"),
            Ok(place("db1:1", false, Some(("ann", ""))))
        );
    }

    #[test]
    fn errors_show_no_password() {
        for address in [
            "http://ann:secret@db1:7001",
            "rediss://ann:secret@db1:7001/3",
            "rediss://ann:secret%@db1:7001",
            "rediss://db1:7001?password=secret",
        ] {
            let error = parse(address).expect_err("it is wrong").to_string();
            assert!(error.contains("db1:7001") && !error.contains("secret"), "{error}");
        }
    }
}
