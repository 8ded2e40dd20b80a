//! libpq's parameters. Each is taken from the connection string, else from the service, else from its variable. An empty value counts as
//! absent.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

use super::{conninfo, service};

/// Those of libpq 18, with their variables.
const PARAMETERS: &[(&str, Option<&str>)] = &[
    ("service", Some("PGSERVICE")),
    ("host", Some("PGHOST")),
    ("hostaddr", Some("PGHOSTADDR")),
    ("port", Some("PGPORT")),
    ("dbname", Some("PGDATABASE")),
    ("user", Some("PGUSER")),
    ("password", Some("PGPASSWORD")),
    ("passfile", Some("PGPASSFILE")),
    ("require_auth", Some("PGREQUIREAUTH")),
    ("channel_binding", Some("PGCHANNELBINDING")),
    ("connect_timeout", Some("PGCONNECT_TIMEOUT")),
    ("options", Some("PGOPTIONS")),
    ("application_name", Some("PGAPPNAME")),
    ("fallback_application_name", None),
    ("keepalives", None),
    ("keepalives_idle", None),
    ("keepalives_interval", None),
    ("keepalives_count", None),
    ("tcp_user_timeout", None),
    ("sslmode", Some("PGSSLMODE")),
    ("sslnegotiation", Some("PGSSLNEGOTIATION")),
    ("sslcert", Some("PGSSLCERT")),
    ("sslkey", Some("PGSSLKEY")),
    ("sslcertmode", Some("PGSSLCERTMODE")),
    ("sslrootcert", Some("PGSSLROOTCERT")),
    ("sslcrl", Some("PGSSLCRL")),
    ("sslcrldir", Some("PGSSLCRLDIR")),
    ("sslsni", Some("PGSSLSNI")),
    ("ssl_min_protocol_version", Some("PGSSLMINPROTOCOLVERSION")),
    ("ssl_max_protocol_version", Some("PGSSLMAXPROTOCOLVERSION")),
    // Restricted by `LIMITS`.
    ("target_session_attrs", Some("PGTARGETSESSIONATTRS")),
    ("gssencmode", Some("PGGSSENCMODE")),
    ("requirepeer", Some("PGREQUIREPEER")),
    ("min_protocol_version", Some("PGMINPROTOCOLVERSION")),
    ("scram_client_key", None),
    ("scram_server_key", None),
    ("sslkeylogfile", None),
    // Without effect. The relay chooses these itself, or reports an error when the server or a key needs the feature.
    ("client_encoding", None),
    ("replication", None),
    ("load_balance_hosts", None),
    ("max_protocol_version", None),
    ("sslcompression", None),
    ("sslpassword", None),
    ("krbsrvname", None),
    ("gsslib", None),
    ("gssdelegation", None),
    ("oauth_issuer", None),
    ("oauth_client_id", None),
    ("oauth_client_secret", None),
    ("oauth_scope", None),
];

/// Parameters of which the relay can honour only these values, and the advice for the others.
const LIMITS: &[(&str, &[&str], &str)] = &[
    (
        "target_session_attrs",
        &["any", "primary", "read-write", "prefer-standby"],
        "The relay needs the primary, so use primary",
    ),
    (
        "gssencmode",
        &["disable", "prefer"],
        "The relay has no GSSAPI, so use disable, with sslmode=verify-full",
    ),
    (
        "requirepeer",
        &[],
        "Remove it, and keep the socket in a directory that only PostgreSQL can write to",
    ),
    ("min_protocol_version", &["3.0"], "The relay speaks only 3.0"),
    ("scram_client_key", &[], "Use a password"),
    ("scram_server_key", &[], "Use a password"),
    ("sslkeylogfile", &[], "Remove it"),
];

pub(super) struct Parameters {
    values: BTreeMap<&'static str, String>,
    pub(super) home: Option<PathBuf>,
}

/// The name for an error, with the variable that the value may have come from.
fn label(name: &str) -> String {
    match PARAMETERS.iter().find(|(known, _)| *known == name) {
        Some((_, Some(variable))) => format!("{name} (or {variable})"),
        _ => name.into(),
    }
}

/// The known name and the value for a pair, if it has a value.
fn known(name: &str, value: String, may_quote: bool) -> Result<Option<(&'static str, String)>, String> {
    if name == "requiressl" {
        let mode = if value.starts_with('1') {
            "require"
        } else {
            "prefer"
        };
        return Ok(Some(("sslmode", mode.into())));
    }
    match PARAMETERS.iter().find(|(known, _)| *known == name) {
        Some((name, _)) => Ok((!value.is_empty()).then_some((*name, value))),
        None if may_quote && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') => {
            Err(format!("unknown parameter '{name}'. Use only those of libpq"))
        }
        None => Err(
            "it has an unknown parameter. Use only those of libpq, and quote or percent-encode the password"
                .into(),
        ),
    }
}

impl Parameters {
    pub(super) fn gather(
        text: &str,
        variable: &impl Fn(&str) -> Option<String>,
    ) -> Result<Parameters, String> {
        let home = variable("HOME").map(PathBuf::from).or_else(std::env::home_dir);
        let mut values = BTreeMap::new();
        // What follows a password may be a part of it that wasn't quoted.
        let before_password = text.split_once("password").map(|(before, _)| before);
        for (name, value) in conninfo::pairs(text)? {
            let may_quote = before_password.is_none_or(|before| before.contains(&format!("{name}=")));
            values.extend(known(&name, value, may_quote)?);
        }
        if let Some(name) = values.get("service").cloned().or_else(|| variable("PGSERVICE")) {
            for (key, value) in service::pairs(&name, home.as_deref(), variable)? {
                let pair = known(&key, value, true).map_err(|why| format!("in the service file: {why}"))?;
                if let Some((key, value)) = pair {
                    values.entry(key).or_insert(value);
                }
            }
        }
        for (name, default) in PARAMETERS {
            if let Some(value) = default.and_then(variable) {
                values.entry(name).or_insert(value);
            }
        }
        if variable("PGREQUIRESSL").is_some_and(|value| value.starts_with('1')) {
            values.entry("sslmode").or_insert("require".into());
        }
        for (name, possible, advice) in LIMITS {
            if values
                .get(name)
                .is_some_and(|value| !possible.contains(&value.as_str()))
            {
                return Err(format!("this {} is not supported. {advice}", label(name)));
            }
        }
        Ok(Parameters { values, home })
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        self.text(name).map(PathBuf::from)
    }

    pub(super) fn list(&self, name: &str) -> Vec<&str> {
        self.text(name)
            .map_or(Vec::new(), |list| list.split(',').collect())
    }

    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let parse = |text: &str| {
            text.trim()
                .parse()
                .map_err(|_| format!("{} must be a whole number", label(name)))
        };
        self.text(name).map(parse).transpose()
    }

    pub(super) fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, String> {
        let choose = |text: &str| {
            let found = choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(text));
            found.map(|(_, choice)| *choice).ok_or_else(|| {
                let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
                format!("{} must be one of {}", label(name), words.join(", "))
            })
        };
        self.text(name).map(choose).transpose()
    }
}
