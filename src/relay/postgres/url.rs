//! What a connection string means, together with libpq's variables and service files.

use std::path::PathBuf;
use std::time::Duration;

use super::authentication::Demands;
use super::parameters::Parameters;
use super::socket::{Host, TcpOptions};
use super::tls::Tls;

/// How to reach a PostgreSQL database.
pub struct Url {
    /// At least one.
    pub(super) hosts: Vec<Host>,
    pub(super) user: String,
    pub(super) password: Option<String>,
    pub(super) passfile: Option<PathBuf>,
    pub(super) database: String,
    pub(super) application: String,
    /// Command-line options for the server's process.
    pub(super) options: Option<String>,
    /// For each address of each host.
    pub(super) connect_timeout: Duration,
    pub(super) tcp: TcpOptions,
    pub(super) tls: Tls,
    pub(super) demands: Demands,
}

impl Url {
    /// Takes a URL or a list of `keyword=value`. `variable` looks into the environment, for what that leaves out.
    ///
    /// # Errors
    /// Text for the user. It quotes no value, since a misplaced password could be in it.
    pub fn parse(text: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Url, String> {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let parameters = Parameters::gather(text, &variable)?;
        let get = |name| parameters.text(name).map(String::from);
        let user = get("user").or_else(|| variable("USER"));
        let user = user.ok_or("name a user, as in postgres://USER@HOST/DATABASE")?;
        let application = get("application_name").or_else(|| get("fallback_application_name"));
        Ok(Url {
            hosts: Host::list(&parameters)?,
            password: get("password"),
            passfile: parameters
                .path("passfile")
                .or_else(|| Some(parameters.home.as_ref()?.join(".pgpass"))),
            database: get("dbname").unwrap_or_else(|| user.clone()),
            user,
            application: application.unwrap_or_else(|| "quorate_relay".into()),
            options: get("options"),
            connect_timeout: match parameters.number::<i32>("connect_timeout")?.unwrap_or(10) {
                ..=0 => Duration::MAX,
                seconds => Duration::from_secs(seconds.unsigned_abs().into()),
            },
            tcp: TcpOptions::new(&parameters)?,
            tls: Tls::new(&parameters)?,
            demands: Demands::new(&parameters)?,
        })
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
            (
                "postgres://ann@a:1,[::1],%2Frun:3?password=",
                "ann default a:1,[::1]:5432,/run/.s.PGSQL.3 ann",
            ),
            (
                r"user = ann password='a \'b://' host=a,b port=1 dbname=c\ d",
                "ann a 'b:// a:1,b:1 c d",
            ),
            (
                "user=ann host=a,b hostaddr=,::1",
                "ann default a:5432,[::1]:5432 ann",
            ),
            ("user=ann", "ann default localhost:5432 ann"),
        ] {
            let url = Url::parse(text, |name| (name == "PGPASSWORD").then(|| "default".into())).unwrap();
            let addresses: Vec<String> = url.hosts.iter().map(Host::address).collect();
            assert_eq!(
                [url.user, url.password.unwrap(), addresses.join(","), url.database].join(" "),
                expected
            );
        }
    }

    #[test]
    fn errors_show_no_password() {
        for text in [
            "postgres://a:secret",
            "postgres://a:1/secret@db",
            "postgres://a:1?secret=@db",
            "postgres://a:secret%ff@db",
            "postgres://a@db?pasword=secret",
            "postgres://a@db?password=my&secret=1",
            "postgres://a@db?sslmode=secret",
            "postgres://a@db?require_auth=secret",
            "postgres:/a:secret@db?sslmode=require",
            "mysql://a:secret@db?sslmode=require",
            "user=a password=my secret",
            "user=a password=my secret=1",
            "user=a password='secret",
            "user=a host= password=secret",
        ] {
            let error = Url::parse(text, |_| Some(String::new())).err().expect(text);
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
