//! Connection URLs in libpq's form. Errors quote no value, since a misplaced password could be in it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use percent_encoding::percent_decode_str;

/// The parameters, with the variables that are their defaults.
const PARAMETERS: [(&str, &str); 11] = [
    ("host", "PGHOST"),
    ("port", "PGPORT"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("dbname", "PGDATABASE"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("application_name", "PGAPPNAME"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SslMode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// How to reach a PostgreSQL database.
pub struct Url {
    /// A name, an IP address, or the directory of a Unix socket.
    pub(super) host: String,
    port: u16,
    pub(super) user: String,
    pub(super) password: Option<String>,
    pub(super) database: String,
    pub(super) application: String,
    pub(super) connect_timeout: Duration,
    pub(super) ssl_mode: SslMode,
    /// `None`: the system's.
    pub(super) authority: Option<PathBuf>,
    pub(super) certificate: Option<(PathBuf, PathBuf)>,
}

/// The parameters that a URL sets, in any of its parts.
fn parameters(text: &str) -> Result<BTreeMap<&str, String>, String> {
    let Some(("postgres" | "postgresql", rest)) = text.split_once("://") else {
        return Err("write it as postgres://USER@HOST:PORT/DATABASE".into());
    };
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (rest, database) = rest.split_once('/').unwrap_or((rest, ""));
    if database.contains('@') || query.contains('@') && !rest.contains('@') && rest.contains(':') {
        return Err("percent-encode special characters: / as %2F, ? as %3F and @ as %40".into());
    }
    let (login, address) = rest.rsplit_once('@').unwrap_or(("", rest));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (host, port) = address
        .rsplit_once(':')
        .filter(|_| !address.ends_with(']'))
        .unwrap_or((address, ""));
    let mut pairs = vec![
        ("host", host.trim_matches(['[', ']'])),
        ("port", port),
        ("user", user),
        ("password", password),
        ("dbname", database),
    ];
    let known = PARAMETERS.map(|(name, _)| name);
    for pair in query.split_terminator('&') {
        let (name, value) = pair.split_once('=').ok_or("write parameters as NAME=VALUE")?;
        if name == "channel_binding" {
            return Err("channel_binding is not supported. Remove it, and authenticate the server with sslmode=verify-full".into());
        } else if !known.contains(&name) {
            return Err(format!(
                "unknown parameter '{name}'. Use only {}",
                known.join(", ")
            ));
        }
        pairs.push((name, value));
    }
    let decode = |(name, value)| match percent_decode_str(value).decode_utf8() {
        Ok(value) if !value.contains('\0') => Ok((name, value.into_owned())),
        _ => Err(format!("the {name} is not UTF-8 text. Write % as %25")),
    };
    pairs
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(decode)
        .collect()
}

impl Url {
    /// `variable` looks into the environment, for what the URL leaves out.
    ///
    /// # Errors
    /// Text for the user.
    pub fn parse(text: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Url, String> {
        let defaults = PARAMETERS
            .iter()
            .filter_map(|(name, default)| Some((*name, variable(default)?)));
        let mut all: BTreeMap<&str, String> = defaults.filter(|(_, value)| !value.is_empty()).collect();
        all.extend(parameters(text)?);
        let get = |name: &str| all.get(name).map(String::as_str);
        let number = |name: &str, default: u16| {
            let number = get(name).map_or(Some(default), |text| text.parse().ok());
            number
                .filter(|number| *number > 0)
                .ok_or_else(|| format!("the {name} must be a number from 1 to 65535"))
        };
        let ssl_mode = match (get("sslmode"), get("sslrootcert")) {
            (Some("verify-full"), _) | (None, Some("system")) => SslMode::VerifyFull,
            (Some("disable"), _) => SslMode::Disable,
            // Anybody can get some certificate from a public CA.
            (_, Some("system")) | (Some("verify-ca"), None) => {
                return Err("name the CA's file with sslrootcert, or use sslmode=verify-full".into());
            }
            (Some("verify-ca"), _) => SslMode::VerifyCa,
            (Some("require"), _) => SslMode::Require,
            (Some("prefer") | None, _) => SslMode::Prefer,
            _ => return Err("sslmode must be disable, prefer, require, verify-ca or verify-full".into()),
        };
        if get("sslcert").is_some() != get("sslkey").is_some() {
            return Err("sslcert and sslkey must be given together".into());
        }
        let host = get("host").unwrap_or("localhost");
        if host.contains(',') {
            return Err("name only one host, which leads to the primary".into());
        }
        let user = get("user").map(String::from).or_else(|| variable("USER"));
        let user = user.ok_or("name a user, as in postgres://USER@HOST/DATABASE")?;
        Ok(Url {
            host: host.into(),
            port: number("port", 5432)?,
            password: get("password").map(String::from),
            database: get("dbname").unwrap_or(&user).into(),
            user,
            application: get("application_name").unwrap_or("quorate_relay").into(),
            connect_timeout: Duration::from_secs(number("connect_timeout", 10)?.into()),
            ssl_mode,
            authority: get("sslrootcert")
                .filter(|file| *file != "system")
                .map(PathBuf::from),
            certificate: get("sslcert")
                .map(PathBuf::from)
                .zip(get("sslkey").map(PathBuf::from)),
        })
    }

    /// `host:port`, or the path of a Unix socket.
    pub(crate) fn address(&self) -> String {
        let Url { host, port, .. } = self;
        if host.starts_with('/') {
            format!("{host}/.s.PGSQL.{port}")
        } else if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_overrides_the_environment() {
        for (text, expected) in [
            ("postgres://ann:a%2F+b@db:1/shop", "ann a/+b db:1 shop"),
            ("postgresql://ann@[::1]", "ann default [::1]:5432 ann"),
            (
                "postgres://ann@/shop?host=/run&port=2",
                "ann default /run/.s.PGSQL.2 shop",
            ),
        ] {
            let url = Url::parse(text, |name| (name == "PGPASSWORD").then(|| "default".into())).unwrap();
            let address = url.address();
            assert_eq!(
                [url.user, url.password.unwrap(), address, url.database].join(" "),
                expected
            );
        }
    }

    #[test]
    fn errors_show_no_password() {
        for rest in [
            "a:secret",
            "a:1/secret@db",
            "a:1?secret=@db",
            "a:secret%ff@db",
            "a@db?pasword=secret",
            "a@db?sslmode=secret",
            "a:secret@db?sslmode=verify-ca",
        ] {
            let error = Url::parse(&format!("postgres://{rest}"), |_| Some(String::new()))
                .err()
                .expect(rest);
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
