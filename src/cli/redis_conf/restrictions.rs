//! The directives by which a Redis refuses something that Quorate would allow. A file that has one is not converted, since its cluster would
//! be less protected than its owner believes.

use quorate::base::limits::BULK_BYTES_MAX;
use quorate::config::{Config, Setting};

use super::{Directive, RedisConf};

const ACCEPT: &str = "Remove the line if you accept that";

impl Directive {
    /// The value at this position, as a number of bytes.
    fn bytes(&self, at: usize) -> Option<u64> {
        Some(Setting::MaxMemory.read(self.values.get(at)?).ok()?.number)
    }
}

impl RedisConf {
    /// Checks that the converted `config` keeps all restrictions.
    ///
    /// # Errors
    /// A line for each directive that it doesn't keep, with what to do.
    pub fn check_restrictions(&self, config: &Config) -> Result<(), String> {
        // These add up. Of all others, only the last line counts.
        let counts = |directive: &&Directive| {
            ["rename-command", "client-output-buffer-limit"].contains(&directive.name.as_str())
                || self
                    .last(&directive.name)
                    .is_some_and(|last| std::ptr::eq(last, *directive))
        };
        let lost = |directive: &Directive| Some(directive.error(self.why_lost(directive, config)?));
        let lines: Vec<String> = self.0.iter().filter(counts).filter_map(lost).collect();
        if lines.is_empty() {
            return Ok(());
        }
        Err(format!(
            "nothing was written, because these restrictions would be lost:\n{}",
            lines.join("\n")
        ))
    }

    fn why_lost(&self, directive: &Directive, config: &Config) -> Option<String> {
        let first = directive.values.first()?.to_ascii_lowercase();
        let has_password = self.last("requirepass").is_some_and(|password| !password.is(""));
        Some(match directive.name.as_str() {
            "rename-command" => format!(
                "commands keep their names. Replace the line by the ACL rule -{first} for each user who must not run it, and give \
                 them -acl, too, or they can undo that (docs/security.md)"
            ),
            "port" if first == "0" && !self.has_tls() && !self.asks_for_login() => {
                "nodes have no Unix socket, so all users of the machine would reach the data. Add `requirepass`".into()
            }
            "aclfile" if has_password && matches!(self.acl_file(), Some(Err(_))) => {
                "it can't be read here. If it has rules for `default`, Redis ignores `requirepass`, which Quorate would accept. Make the \
                 file readable, or remove `requirepass`"
                    .into()
            }
            "tls-protocols" if self.has_tls() && !first.contains("tlsv1.2") && first.contains("tlsv1.3") => {
                format!("nodes also accept TLS 1.2. {ACCEPT}")
            }
            "tls-ciphers" | "tls-ciphersuites" if self.has_tls() => {
                format!("nodes accept AES-GCM and ChaCha20-Poly1305, with forward secrecy, and no list changes that. {ACCEPT}")
            }
            "min-replicas-to-write" | "min-slaves-to-write" => {
                let others = config.cluster.replication as u64 / 2;
                directive.bytes(0).filter(|wanted| *wanted > others)?;
                format!("a write needs a majority of its replicas, which here is the leader and {others} more. {ACCEPT}")
            }
            "proto-max-bulk-len" | "client-query-buffer-limit" if directive.bytes(0)? < BULK_BYTES_MAX as u64 => {
                format!("a value may have {} MiB (docs/limits.md). {ACCEPT}", BULK_BYTES_MAX >> 20)
            }
            "maxmemory-clients" if !["0", "0%"].contains(&first.as_str()) => {
                format!("the memory of clients has fixed limits (docs/limits.md). {ACCEPT}")
            }
            "client-output-buffer-limit" if first == "normal" && directive.bytes(1).max(directive.bytes(2))? > 0 => {
                "replace the line by the ACL rule limit:replies=BYTES for each user (docs/security.md)".into()
            }
            "hide-user-data-from-log" if first == "yes" => format!("the log may name keys. {ACCEPT}"),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{SHIPPED, read};
    use super::*;

    fn check(text: &str) -> Result<(), String> {
        let config = Config::parse(SHIPPED, "q.toml").expect("valid");
        read(text).expect("valid").check_restrictions(&config)
    }

    #[test]
    fn each_restriction_that_would_be_lost_is_named_with_its_line() {
        let lost = [
            "rename-command FLUSHALL \"\"",
            "rename-command CONFIG sesame",
            "aclfile /nowhere/users.acl",
            "tls-protocols TLSv1.3",
            "tls-ciphers DEFAULT:!MEDIUM",
            "min-replicas-to-write 2",
            "proto-max-bulk-len 1mb",
            "client-query-buffer-limit 1mb",
            "maxmemory-clients 5%",
            "client-output-buffer-limit normal 0 1mb 60",
            "hide-user-data-from-log yes",
        ];
        let error = check(&format!(
            "{}\nrequirepass sesame\ntls-port 6380\n",
            lost.join("\n")
        ))
        .expect_err("refused");
        for (number, line) in (1..).zip(lost) {
            let name = line.split(' ').next().expect("it has a name");
            assert!(
                error.contains(&format!("line {number}: {name}: ")),
                "{line}: {error}"
            );
        }
        assert!(
            error.contains("-flushall") && !error.contains("sesame"),
            "{error}"
        );
        assert!(check("port 0\nunixsocket /run/redis.sock").is_err_and(|why| why.contains("Unix socket")));
    }

    #[test]
    fn restrictions_that_hold_here_too_are_accepted() {
        for text in [
            "port 0\nrequirepass sesame",
            "port 0\ntls-port 6380\ntls-protocols \"TLSv1.2 TLSv1.3\"",
            "tls-ciphers HIGH",
            "min-replicas-to-write 1",
            "proto-max-bulk-len 1mb\nproto-max-bulk-len 512mb\nmaxmemory-clients 0",
            "client-output-buffer-limit normal 0 0 0\nclient-output-buffer-limit pubsub 32mb 8mb 60",
        ] {
            assert_eq!(check(text), Ok(()), "{text}");
        }
    }
}
