//! `quorate init --from`: reads a config file of Redis or Valkey, converts what has a meaning here, and lists the rest.

mod restrictions;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use bytes::BytesMut;
use quorate::base::resp::RequestReader;
use quorate::config::{Config, Setting};
use toml::Value;

use super::template;

/// How deep files may include each other.
const INCLUDES_MAX: usize = 16;
const NO_MEANING: &str = "without a meaning in Quorate";
/// Why directives aren't converted, by how their names begin. The first match counts.
const REASONS: &[(&[&str], &str)] = &[
    (
        &["requirepass"],
        "as in Redis, the rules of the user `default` replace it",
    ),
    (
        &["acl-pubsub-default"],
        "if it is `allchannels`, add that rule to the users in the ACL file",
    ),
    (
        &["bind", "unixsocket"],
        "nodes listen only at the addresses in their sections",
    ),
    (
        &["port"],
        "all ports take only TLS; `tls_client` allows both (docs/tls.md)",
    ),
    (&["tls-"], "the section [tls] has the certificates (docs/tls.md)"),
    (
        &["dir", "dbfilename"],
        "nodes use `data_dir`; `quorate import` copies the old data (docs/moving.md)",
    ),
    (
        &[
            "save",
            "append",
            "aof-",
            "auto-aof-",
            "rdb",
            "stop-writes-",
            "no-appendfsync-",
        ],
        "every write is on disk before it is acknowledged",
    ),
    (
        &[
            "repl",
            "slave",
            "master",
            "primary",
            "min-replicas-",
            "min-slaves-",
            "cluster-",
        ],
        "Raft replicates, and every node serves every key",
    ),
    (
        &["loglevel", "logfile", "syslog-"],
        "the log goes to standard error, and --log sets its level",
    ),
    (
        &["daemonize", "supervised", "pidfile"],
        "a node runs in the foreground (deploy/README.md)",
    ),
    (
        &["io-threads"],
        "a node uses all processors, unless its section has `threads`",
    ),
    (
        &["loadmodule"],
        "JSON is built in, and Quorate loads no modules (docs/commands.md)",
    ),
];

/// A line that sets something.
struct Directive {
    /// File and line, for errors.
    place: String,
    name: String,
    values: Vec<String>,
}

/// The directives of a file and of those that it includes. Of several with the same name, the last one counts.
#[derive(Default)]
pub struct RedisConf(Vec<Directive>);

impl Directive {
    fn error(&self, why: impl std::fmt::Display) -> String {
        format!("{}: {}: {why}", self.place, self.name)
    }

    fn value(&self) -> Result<&str, String> {
        match self.values.as_slice() {
            [value] => Ok(value),
            _ => Err(self.error("must have one value; put text with spaces in quotes")),
        }
    }

    fn number<T: std::str::FromStr>(&self) -> Result<T, String> {
        let value = self.value()?;
        value
            .parse()
            .map_err(|_| self.error(format_args!("{value:?} is not a number in range")))
    }

    fn is(&self, value: &str) -> bool {
        matches!(self.values.as_slice(), [own] if own.eq_ignore_ascii_case(value))
    }

    /// The section, key and value that mean the same.
    fn as_key(&self) -> Result<Option<(&'static str, String, Value)>, String> {
        let (section, key, value): (_, _, Value) = match self.name.as_str() {
            "requirepass" => ("access", "requirepass", self.value()?.into()),
            "aclfile" => ("access", "acl_file", self.value()?.into()),
            "protected-mode" => ("access", "protected_mode", (!self.is("no")).into()),
            "databases" => ("cluster", "databases", self.number::<u32>()?.into()),
            "enable-debug-command" if !self.is("local") => {
                ("cluster", "debug_commands", self.is("yes").into())
            }
            "maxclients" => ("limits", "connections", self.number::<u32>()?.into()),
            name => {
                let Some(setting) = Setting::named(name.as_bytes()).filter(|setting| setting.has_effect())
                else {
                    return Ok(None);
                };
                let text = self.value()?.to_owned();
                setting.read(&text).map_err(|why| self.error(why))?;
                let value = text.parse::<i64>().map_or(text.into(), Value::from);
                let is_limit = matches!(setting, Setting::MaxMemory | Setting::MaxMemoryPolicy);
                let section = if is_limit { "limits" } else { "settings" };
                return Ok(Some((section, setting.name().replace('-', "_"), value)));
            }
        };
        Ok(Some((section, key.into(), value)))
    }
}

impl RedisConf {
    /// # Errors
    /// Text for the user: a file can't be read, or has a malformed line.
    pub fn read(file: &Path) -> Result<RedisConf, String> {
        let mut conf = RedisConf::default();
        conf.include(file, 0)?;
        Ok(conf)
    }

    fn include(&mut self, file: &Path, depth: usize) -> Result<(), String> {
        let text = std::fs::read(file).map_err(|e| format!("cannot read {}: {e}", file.display()))?;
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text);
        for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
            let place = format!("{}: line {number}", file.display());
            let mut words = words(line).map_err(|why| format!("{place}: {why}"))?.into_iter();
            let Some(name) = words.next() else { continue };
            let (name, values) = (name.to_lowercase(), words.collect());
            let directive = Directive { place, name, values };
            if directive.name != "include" {
                self.0.push(directive);
            } else if depth == INCLUDES_MAX {
                return Err(directive.error("the files include each other"));
            } else if directive.value()?.contains(['*', '?', '[']) {
                return Err(
                    directive.error("patterns are not supported; name each file in a line of its own")
                );
            } else {
                self.include(&file.with_file_name("").join(directive.value()?), depth + 1)?;
            }
        }
        Ok(())
    }

    fn last(&self, name: &str) -> Option<&Directive> {
        self.0.iter().rfind(|directive| directive.name == name)
    }

    /// Whether the server has a port for TLS.
    pub fn has_tls(&self) -> bool {
        self.last("tls-port").is_some_and(|port| !port.is("0"))
    }

    /// The directive with the port that clients will go on to use.
    fn port_in_use(&self, by_tls: bool) -> Option<&Directive> {
        let name = if by_tls && self.has_tls() {
            "tls-port"
        } else {
            "port"
        };
        self.last(name).filter(|port| !port.is("0"))
    }

    /// The port for clients. Redis's default, unless the file has one.
    pub fn port(&self, by_tls: bool) -> Result<u16, String> {
        self.port_in_use(by_tls).map_or(Ok(6379), Directive::number)
    }

    /// Whether the server's clients are in cluster mode.
    pub fn is_cluster(&self) -> bool {
        self.last("cluster-enabled")
            .is_some_and(|enabled| enabled.is("yes"))
    }

    /// Whether clients are known to need a login. They aren't if the ACL file can't be read.
    pub fn asks_for_login(&self) -> bool {
        self.last("requirepass").is_some_and(|password| !password.is("")) || self.rules_close_default()
    }

    /// Whether the rules of the user `default` ask for a login. They replace `requirepass` then. `CONFIG REWRITE` and `ACL SAVE` write
    /// rules for it even if it has no password.
    fn rules_close_default(&self) -> bool {
        self.openness().get("default") == Some(&false)
    }

    /// The users besides `default` as whom anybody can log in.
    pub fn open_users(&self) -> Vec<String> {
        let users = self.openness().into_iter();
        users
            .filter_map(|(name, is_open)| (is_open && name != "default").then_some(name))
            .collect()
    }

    /// For each user in a `user` line or the ACL file, whether anybody can log in as it.
    fn openness(&self) -> BTreeMap<String, bool> {
        let file = self.acl_file().and_then(Result::ok).unwrap_or_default();
        let in_file = file.trim_start_matches('\u{feff}').lines().filter_map(|line| {
            let mut words = line.split_whitespace().map(String::from);
            (words.next()? == "user").then(|| words.collect::<Vec<_>>())
        });
        let lines = self.0.iter().filter(|line| line.name == "user");
        let users = lines.map(|line| line.values.clone()).chain(in_file);
        users
            .filter_map(|words| {
                words
                    .split_first()
                    .map(|(name, rules)| (name.clone(), is_open(rules)))
            })
            .collect()
    }

    /// The text of the ACL file, if there is one.
    fn acl_file(&self) -> Option<std::io::Result<String>> {
        let name = self.last("aclfile")?.value().ok().filter(|name| !name.is_empty());
        name.map(std::fs::read_to_string)
    }

    /// The `user` lines as an ACL file. `None`: there are none.
    pub fn users(&self) -> Result<Option<String>, String> {
        let mut text = String::new();
        let has_channels = self
            .last("acl-pubsub-default")
            .is_some_and(|rule| rule.is("allchannels"));
        for user in self.0.iter().filter(|directive| directive.name == "user") {
            if self.last("aclfile").is_some_and(|file| !file.is("")) {
                return Err(
                    user.error("Redis doesn't allow this together with `aclfile`; move the user there")
                );
            }
            if user
                .values
                .iter()
                .any(|rule| !rule.starts_with('(') && rule.contains(char::is_whitespace))
            {
                return Err(
                    user.error("an ACL file can't have spaces in a rule; give such a password as #<SHA-256>")
                );
            }
            let mut words: Vec<&str> = user.values.iter().map(String::as_str).collect();
            // A user with patterns of its own resets the channels first, or Redis would refuse it.
            if has_channels && !words.is_empty() {
                words.insert(1, "allchannels");
            }
            let _ = writeln!(text, "user {}", words.join(" "));
        }
        Ok(Some(text).filter(|text| !text.is_empty()))
    }

    /// The text of Quorate's config file with the converted settings, and a report for the user. The report has no values, since they may
    /// be passwords.
    pub fn convert(&self, mut text: String, by_tls: bool) -> Result<(String, String), String> {
        let (mut converted, mut rest) = (Vec::new(), BTreeMap::<usize, Vec<&str>>::new());
        let port = self.port_in_use(by_tls).map(|port| port.name.as_str());
        let by_its_tls = by_tls && self.has_tls();
        for directive in &self.0 {
            let name = directive.name.as_str();
            let is_replaced = name == "requirepass" && self.rules_close_default();
            let names = if let Some((section, key, value)) = directive.as_key()?.filter(|_| !is_replaced) {
                text = template::set(&text, section, &key, value);
                Config::parse(&text, "").map_err(|e| directive.error(e.reason))?;
                &mut converted
            } else if port == Some(name)
                || ["user", "cluster-enabled"].contains(&name)
                || name == "acl-pubsub-default" && self.acl_file().is_none()
                || by_its_tls && name == "tls-auth-clients"
            {
                &mut converted
            } else {
                let fits = |(starts, _): &(&[&str], _)| starts.iter().any(|start| name.starts_with(start));
                rest.entry(REASONS.iter().position(fits).unwrap_or(REASONS.len()))
                    .or_default()
            };
            if !names.contains(&name) {
                names.push(name);
            }
        }
        let mut report = format!(
            "Converted: {}.\n",
            if converted.is_empty() {
                "nothing".into()
            } else {
                converted.join(", ")
            }
        );
        if by_its_tls {
            let (shown, lines) = self.client_certificates();
            text = template::set(&text, "tls", "client_certificates", shown);
            report += lines;
        }
        if let Some(Err(e)) = self.acl_file() {
            let _ = writeln!(
                report,
                "The ACL file can't be read here: {e}. Each node needs it at that path."
            );
        }
        if self.is_cluster() {
            report += "Clients in cluster mode use the port `redis_cluster`.\n";
        }
        if !rest.is_empty() {
            report += "Not converted:\n";
        }
        for (reason, names) in rest {
            let reason = REASONS.get(reason).map_or(NO_MEANING, |(_, reason)| reason);
            let _ = writeln!(report, "  {}: {reason}.", names.join(", "));
        }
        Ok((text, report))
    }

    /// The value of `client_certificates`, and what the user has to know about it. Redis requires them by default.
    fn client_certificates(&self) -> (&'static str, &'static str) {
        let issue = "The cluster has a new certificate authority. `quorate certificate` issues certificates for its clients.\n";
        match self.last("tls-auth-clients") {
            Some(asks) if asks.is("no") => ("off", ""),
            Some(asks) if asks.is("optional") => ("optional", issue),
            _ => ("required", issue),
        }
    }
}

/// Whether a new user with these rules is on and needs no password.
fn is_open(rules: &[String]) -> bool {
    let (mut on, mut nopass) = (false, false);
    for rule in rules {
        match rule.to_ascii_lowercase().as_str() {
            "on" => on = true,
            "off" => on = false,
            "nopass" => nopass = true,
            "reset" => (on, nopass) = (false, false),
            rule if rule == "resetpass" || rule.starts_with(['>', '#']) => nopass = false,
            _ => {}
        }
    }
    on && nopass
}

/// The words of a line, which are quoted like those of an inline command. None for comments.
fn words(line: &[u8]) -> Result<Vec<String>, &'static str> {
    if line.trim_ascii_start().starts_with(b"#") {
        return Ok(Vec::new());
    }
    // With the space, no line looks like a request in RESP.
    let mut buffer = BytesMut::from([b" ", line, b"\n"].concat().as_slice());
    let words = RequestReader::default().next(&mut buffer);
    let words = words
        .map_err(|_| "its quotes are unbalanced, or it is too long")?
        .unwrap_or_default();
    let text = |word: &bytes::Bytes| String::from_utf8(word.to_vec()).map_err(|_| "is not UTF-8 text");
    words.iter().map(text).collect()
}

#[cfg(test)]
mod tests {
    use quorate::config::ClientCertificates;

    use super::*;

    pub(super) const SHIPPED: &str = include_str!("../../cluster-configs/three-nodes.toml");

    pub(super) fn read(text: &str) -> Result<RedisConf, String> {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let file = dir.path().join("redis.conf");
        std::fs::write(&file, text).expect("it can be written");
        std::fs::write(dir.path().join("more.conf"), "maxmemory 2GB\r\n").expect("it can be written");
        RedisConf::read(&file)
    }

    #[test]
    fn settings_are_converted_and_the_rest_is_listed_without_values() {
        let text = "# it's a comment\nPort 6400\nmaxmemory 1\ninclude more.conf\nmaxmemory-policy allkeys-lru\nmaxclients 50\n\
                    requirepass \"open \\\"sesame\"\nlua-time-limit 900\nnotify-keyspace-events \"\"\ndatabases 4\nsave 60 1\nsave 9 9\n\
                    appendfsync always\nmasterauth sesame\nhz 20\nfrobnicate 1\n";
        let conf = read(text).expect("valid");
        let (text, report) = conf.convert(SHIPPED.into(), false).expect("valid");
        let config = Config::parse(&text, "q.toml").expect("valid");
        assert_eq!(config.access.requirepass.reveal(), "open \"sesame");
        assert_eq!(
            (config.limits.maxmemory, config.limits.connections),
            (2 << 30, 50)
        );
        assert_eq!(config.limits.maxmemory_policy.to_string(), "allkeys-lru");
        assert_eq!(config.setting_values()[&Setting::ScriptTimeLimit].number, 900);
        assert_eq!((config.cluster.databases, conf.port(false)), (4, Ok(6400)));
        for line in [
            "Converted: port, maxmemory, maxmemory-policy, maxclients, requirepass, lua",
            "Not converted:\n  save, appendfsync: every write",
            "\n  hz, frobnicate: without a",
        ] {
            assert!(
                report.contains(line) && !report.contains("sesame"),
                "{line}: {report}"
            );
        }
    }

    #[test]
    fn users_log_in_and_publish_as_they_did_in_redis() {
        let conf = read("requirepass aaa\nacl-pubsub-default allchannels\nuser default on >bbb ~* +@all\n")
            .expect("valid");
        let (text, report) = conf.convert(SHIPPED.into(), false).expect("valid");
        let config = Config::parse(&text, "q.toml").expect("valid");
        assert_eq!(config.access.requirepass.reveal(), "");
        assert!(report.contains("\n  requirepass: as in Redis"), "{report}");
        assert_eq!(
            conf.users(),
            Ok(Some("user default allchannels on >bbb ~* +@all\n".into()))
        );
        let conf = read("aclfile /nowhere/users.acl\n").expect("valid");
        let (text, report) = conf.convert(SHIPPED.into(), false).expect("valid");
        assert!(
            text.contains("/nowhere/users.acl") && report.contains("The ACL file can't be read"),
            "{report}"
        );
    }

    #[test]
    fn a_server_with_tls_keeps_its_port_and_goes_on_asking_for_certificates() {
        let conf = read("port 6379\ntls-port 6380\n").expect("valid");
        assert_eq!((conf.port(true), conf.port(false)), (Ok(6380), Ok(6379)));
        let (text, report) = conf.convert(template::with_tls(SHIPPED), true).expect("valid");
        let config = Config::parse(&text, "q.toml").expect("valid");
        assert_eq!(config.tls.client_certificates, ClientCertificates::Required);
        assert!(report.contains("\n  port: all ports take only TLS"), "{report}");
    }

    #[test]
    fn mistakes_are_reported_with_their_line() {
        for (line, expected) in [
            (
                "maxmemory lots",
                "line 2: maxmemory: argument must be a memory value",
            ),
            ("databases 0", "line 2: databases: 0: must be 1 to"),
            ("requirepass a b", "line 2: requirepass: must have one value"),
            ("requirepass \"a", "line 2: its quotes are unbalanced"),
            ("port 70000", "line 2: port: \"70000\" is not a number"),
            (
                "include redis.conf",
                "line 2: include: the files include each other",
            ),
            ("include *.conf", "line 2: include: patterns"),
            ("include gone.conf", "gone.conf: No such file"),
            ("user ann \">a b\"", "line 2: user: an ACL file can't"),
            ("user ann on\naclfile u.acl", "line 2: user: Redis doesn't allow"),
        ] {
            let all = |conf: RedisConf| {
                conf.port(false)
                    .and(conf.users())
                    .and(conf.convert(SHIPPED.into(), false))
            };
            let error = read(&format!("\n{line}\n")).and_then(all).expect_err(line);
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
