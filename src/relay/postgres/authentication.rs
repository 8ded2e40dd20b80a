//! Answers the server's requests for a password, as far as `require_auth` and `channel_binding` allow.

use fallible_iterator::FallibleIterator;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::backend::{AuthenticationSaslBody, Message};
use postgres_protocol::message::frontend;

use super::connection::Connection;
use super::login::Failure;
use super::parameters::Parameters;
use super::passfile;
use super::socket::Host;
use super::tls::Channel;
use super::url::Url;
use crate::error::Error;

const METHODS: [&str; 7] = ["none", "password", "md5", "scram-sha-256", "gss", "sspi", "oauth"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Binding {
    Disable,
    Prefer,
    Require,
}

/// What the user demands of a login.
pub(super) struct Demands {
    methods: Vec<&'static str>,
    binding: Binding,
}

impl Demands {
    pub(super) fn new(parameters: &Parameters) -> Result<Demands, String> {
        let list = parameters.list("require_auth");
        let excludes = list.iter().all(|method| method.starts_with('!'));
        let named: Vec<&str> = list
            .iter()
            .map(|method| &method[usize::from(excludes)..])
            .collect();
        if !named.iter().all(|method| METHODS.contains(method)) {
            return Err(format!(
                "require_auth (or PGREQUIREAUTH) must list some of {}, with a ! before all or none of them",
                METHODS.join(", ")
            ));
        }
        let bindings = [
            ("disable", Binding::Disable),
            ("prefer", Binding::Prefer),
            ("require", Binding::Require),
        ];
        Ok(Demands {
            methods: METHODS
                .into_iter()
                .filter(|method| named.contains(method) != excludes)
                .collect(),
            binding: parameters
                .choice("channel_binding", &bindings)?
                .unwrap_or(Binding::Prefer),
        })
    }
}

pub(super) struct Authentication<'a> {
    pub(super) url: &'a Url,
    pub(super) host: &'a Host,
    /// `None`: without TLS.
    pub(super) channel: Option<Channel>,
}

/// Sends what is waiting. If the server refuses, it may still admit the other kind of connection, with or without TLS.
async fn exchange(connection: &mut Connection) -> Result<Message, Failure> {
    connection.exchange().await.map_err(|error| match error {
        Error::Refused(_) => Failure::Rejected(error),
        _ => Failure::Other(error),
    })
}

impl Authentication<'_> {
    /// Returns when the server has accepted the user.
    pub(super) async fn run(&self, connection: &mut Connection) -> Result<(), Failure> {
        let mut has_answered = false;
        loop {
            let request = exchange(connection).await?;
            if self.url.tls.must_send_certificate()
                && !self.channel.as_ref().is_some_and(|tls| tls.has_sent_certificate)
            {
                let why = "got no client certificate, despite sslcertmode=require. Check sslcert, and ssl_ca_file there";
                return Err(self.refused(why).into());
            }
            match request {
                Message::AuthenticationOk if has_answered => return Ok(()),
                Message::AuthenticationOk => return Ok(self.allow("none", false)?),
                Message::AuthenticationCleartextPassword => {
                    self.allow("password", false)?;
                    frontend::password_message(&self.password()?, &mut connection.output)?;
                }
                Message::AuthenticationMd5Password(body) => {
                    self.allow("md5", false)?;
                    let hash = md5_hash(self.url.user.as_bytes(), &self.password()?, body.salt());
                    frontend::password_message(hash.as_bytes(), &mut connection.output)?;
                }
                Message::AuthenticationSasl(offer) => self.scram(connection, &offer).await?,
                _ => return Err(self.unsupported().into()),
            }
            has_answered = true;
        }
    }

    fn refused(&self, why: &str) -> Error {
        Error::Refused(format!("PostgreSQL at {} {why}", self.host.address()))
    }

    fn unsupported(&self) -> Error {
        self.refused("wants an unsupported kind of login. Use scram-sha-256 or cert in pg_hba.conf")
    }

    /// Must be asked before anything is sent that depends on the password.
    fn allow(&self, method: &str, is_bound: bool) -> Result<(), Error> {
        if !self.url.demands.methods.contains(&method) {
            return Err(self.refused(&format!(
                "uses the login method '{method}', which require_auth (or PGREQUIREAUTH) excludes. Check pg_hba.conf"
            )));
        }
        if self.url.demands.binding == Binding::Require && !is_bound {
            return Err(self.refused(
                "offers no channel binding, which channel_binding (or PGCHANNELBINDING) requires. It needs scram-sha-256 in pg_hba.conf, \
                 and TLS with a certificate that is signed with RSA or ECDSA",
            ));
        }
        Ok(())
    }

    fn password(&self) -> Result<Vec<u8>, Error> {
        let found = match (&self.url.password, &self.url.passfile) {
            (Some(password), _) => Some(password.clone().into_bytes()),
            (None, Some(file)) => passfile::password(file, self.host, &self.url.database, &self.url.user)
                .map_err(|e| {
                    self.refused(&format!(
                        "wants a password, and {} cannot be used: {e}",
                        file.display()
                    ))
                })?,
            (None, None) => None,
        };
        found.ok_or_else(|| {
            self.refused("wants a password. Set PGPASSWORD, or put it into ~/.pgpass or the URL")
        })
    }

    fn mechanism(&self, offer: &AuthenticationSaslBody) -> Result<(&'static str, ChannelBinding), Error> {
        let offered: Vec<&str> = offer.mechanisms().collect()?;
        let binding = match (&self.channel, offered.contains(&SCRAM_SHA_256_PLUS)) {
            _ if self.url.demands.binding == Binding::Disable => ChannelBinding::unsupported(),
            (
                Some(Channel {
                    end_point: Some(hash),
                    ..
                }),
                true,
            ) => {
                return Ok((
                    SCRAM_SHA_256_PLUS,
                    ChannelBinding::tls_server_end_point(hash.clone()),
                ));
            }
            (None, true) => {
                return Err(self.refused(
                    "takes this unencrypted connection for one with TLS. If a tunnel of yours adds it, set channel_binding=disable",
                ));
            }
            // Tells the server that we could bind, so it notices if its offer was removed on the way.
            (Some(_), false) => ChannelBinding::unrequested(),
            (Some(_), true) => {
                tracing::warn!(
                    "the certificate of PostgreSQL at {} allows no channel binding",
                    self.host.address()
                );
                ChannelBinding::unsupported()
            }
            (None, false) => ChannelBinding::unsupported(),
        };
        if offered.contains(&SCRAM_SHA_256) {
            Ok((SCRAM_SHA_256, binding))
        } else {
            Err(self.unsupported())
        }
    }

    async fn scram(
        &self,
        connection: &mut Connection,
        offer: &AuthenticationSaslBody,
    ) -> Result<(), Failure> {
        let (mechanism, binding) = self.mechanism(offer)?;
        self.allow("scram-sha-256", mechanism == SCRAM_SHA_256_PLUS)?;
        let mut scram = ScramSha256::new(&self.password()?, binding);
        frontend::sasl_initial_response(mechanism, scram.message(), &mut connection.output)?;
        let Message::AuthenticationSaslContinue(challenge) = exchange(connection).await? else {
            return Err(Error::protocol("no SCRAM challenge").into());
        };
        scram.update(challenge.data())?;
        frontend::sasl_response(scram.message(), &mut connection.output)?;
        let Message::AuthenticationSaslFinal(proof) = exchange(connection).await? else {
            return Err(Error::protocol("no SCRAM proof").into());
        };
        Ok(scram.finish(proof.data())?)
    }
}
