//! TLS with libpq's modes, most of which check less than the connector for nodes does.

mod binding;
mod files;

use std::io;
use std::sync::Arc;

use postgres_protocol::message::frontend;
use quorate_host::Duplex;
use quorate_host::tls::verification::{Flaw, Name, Verifier};
use rustls::pki_types::ServerName;
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription, CertificateError, ClientConfig, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use self::files::{Files, Identity};
use super::connection::broken;
use super::login::Failure;
use super::parameters::Parameters;
use super::socket::Host;
use crate::error::Error;

/// What a server must agree to by ALPN, if the connection begins with TLS at once.
const PROTOCOL: &[u8] = b"postgresql";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SslMode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

const MODES: [(&str, SslMode); 6] = [
    ("disable", SslMode::Disable),
    ("allow", SslMode::Allow),
    ("prefer", SslMode::Prefer),
    ("require", SslMode::Require),
    ("verify-ca", SslMode::VerifyCa),
    ("verify-full", SslMode::VerifyFull),
];

/// `sslcertmode`: whether a client certificate is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CertificateMode {
    Disable,
    Allow,
    Require,
}

/// The parameters that begin with `ssl`.
pub(super) struct Tls {
    pub(super) mode: SslMode,
    certificate_mode: CertificateMode,
    is_direct: bool,
    sends_name: bool,
    versions: Vec<&'static SupportedProtocolVersion>,
    files: Files,
}

/// What a login must know of a finished handshake.
pub(super) struct Channel {
    /// The hash of the server's certificate for channel binding, if it has one.
    pub(super) end_point: Option<Vec<u8>>,
    pub(super) has_sent_certificate: bool,
}

fn versions(parameters: &Parameters) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let names = [("TLSv1", 0), ("TLSv1.1", 1), ("TLSv1.2", 2), ("TLSv1.3", 3)];
    let least = parameters
        .choice("ssl_min_protocol_version", &names)?
        .unwrap_or(2);
    let most = parameters
        .choice("ssl_max_protocol_version", &names)?
        .unwrap_or(3);
    match (least, most) {
        (..=2, 2) => Ok(vec![&TLS12]),
        (..=2, 3) => Ok(vec![&TLS13, &TLS12]),
        (3, 3) => Ok(vec![&TLS13]),
        _ => {
            Err("ssl_min_protocol_version and ssl_max_protocol_version must allow TLSv1.2 or TLSv1.3".into())
        }
    }
}

impl Tls {
    pub(super) fn new(parameters: &Parameters) -> Result<Tls, String> {
        let files = Files::new(parameters);
        let mode = match (parameters.choice("sslmode", &MODES)?, files.trusts_system()) {
            (None, true) => SslMode::VerifyFull,
            (None, false) => SslMode::Prefer,
            (Some(mode @ SslMode::VerifyFull), true) | (Some(mode), false) => mode,
            // Anybody can get some certificate from a public CA.
            (Some(_), true) => {
                return Err(
                    "sslrootcert=system needs sslmode=verify-full. Use that, or name the CA's file".into(),
                );
            }
        };
        let is_direct =
            parameters.choice("sslnegotiation", &[("postgres", false), ("direct", true)])? == Some(true);
        if is_direct && mode < SslMode::Require {
            return Err("sslnegotiation=direct needs sslmode=require, verify-ca or verify-full".into());
        }
        let names = parameters.list("host");
        let mut addresses = parameters.list("hostaddr").into_iter().enumerate();
        if mode == SslMode::VerifyFull
            && addresses.any(|(at, ip)| !ip.is_empty() && names.get(at).is_none_or(|name| name.is_empty()))
        {
            return Err("sslmode=verify-full needs a host beside each hostaddr, as the name that the certificate must have".into());
        }
        let certificate_modes = [
            ("disable", CertificateMode::Disable),
            ("allow", CertificateMode::Allow),
            ("require", CertificateMode::Require),
        ];
        Ok(Tls {
            mode,
            certificate_mode: parameters
                .choice("sslcertmode", &certificate_modes)?
                .unwrap_or(CertificateMode::Allow),
            is_direct,
            sends_name: parameters
                .text("sslsni")
                .is_none_or(|value| value.starts_with('1')),
            versions: versions(parameters)?,
            files,
        })
    }

    pub(super) fn must_send_certificate(&self) -> bool {
        self.certificate_mode == CertificateMode::Require
    }

    /// Returns the socket as it is if the server has no TLS and the mode allows that.
    pub(super) async fn negotiate(
        &self,
        mut socket: TcpStream,
        host: &Host,
    ) -> Result<(Box<dyn Duplex>, Option<Channel>), Failure> {
        let address = host.address();
        let failed = |e| broken(&address, &e);
        if !self.is_direct {
            let mut request = bytes::BytesMut::new();
            frontend::ssl_request(&mut request);
            socket.write_all(&request).await.map_err(failed)?;
            // Exactly one byte, so that nothing unencrypted is taken for a part of the session.
            match socket.read_u8().await.map_err(failed)? {
                b'S' => {}
                b'N' if self.mode <= SslMode::Prefer => return Ok((Box::new(socket), None)),
                b'N' => {
                    let why = format!(
                        "PostgreSQL at {address} offers no TLS. Set ssl = on there, or change sslmode"
                    );
                    return Err(Error::Refused(why).into());
                }
                // The text isn't shown, since nothing proves who has sent it.
                b'E' => return Err(failed(io::Error::other("it cannot start a session")).into()),
                _ => return Err(Error::protocol(format_args!("{address} speaks another protocol")).into()),
            }
        }
        // Only for SNI, which isn't sent for an IP address. The verifier has the name itself.
        let peer = ServerName::from(socket.peer_addr().map_err(failed)?.ip());
        let name = ServerName::try_from(host.name.clone()).unwrap_or(peer);
        let (connector, identity) = self.connector(host)?;
        let stream = connector
            .connect(name, socket)
            .await
            .map_err(|e| handshake_failure(&address, &e))?;
        let session = stream.get_ref().1;
        if self.is_direct && session.alpn_protocol() != Some(PROTOCOL) {
            return Err(
                Error::protocol(format_args!("{address} doesn't support sslnegotiation=direct")).into(),
            );
        }
        let channel = Channel {
            end_point: session
                .peer_certificates()
                .and_then(|chain| binding::end_point(chain.first()?)),
            has_sent_certificate: identity.was_sent(),
        };
        Ok((Box::new(stream), Some(channel)))
    }

    fn connector(&self, host: &Host) -> Result<(TlsConnector, Arc<Identity>), Error> {
        #[expect(deprecated, reason = "the provider that quorate-host uses")]
        let provider = rustls::crypto::ring::default_provider();
        let trust = self.files.trust(self.mode)?;
        let identity = Arc::new(match self.certificate_mode {
            CertificateMode::Disable => Identity::default(),
            _ => self.files.identity(&provider, trust.as_ref())?,
        });
        let verifier = Verifier {
            trust,
            name: match self.mode {
                SslMode::VerifyFull => Name::Libpq(host.name.clone()),
                _ => Name::Any,
            },
            algorithms: provider.signature_verification_algorithms,
        };
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&self.versions)
            .expect("ring supports TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(identity.clone());
        config.enable_sni = self.sends_name;
        config
            .alpn_protocols
            .extend(self.is_direct.then(|| PROTOCOL.to_vec()));
        Ok((Arc::new(config).into(), identity))
    }
}

/// `prefer` may go on without TLS only where libpq's handshake would have failed, too. A limit of ours must not cost the encryption.
fn handshake_failure(address: &str, error: &io::Error) -> Failure {
    use AlertDescription::{
        BadCertificate, CertificateExpired, CertificateRevoked, ProtocolVersion, UnknownCA,
    };
    let refused = |why: &str| Error::Refused(format!("TLS with PostgreSQL at {address} failed: {why}"));
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(CertificateError::Other(other))) => {
            let advice = match other.0.downcast_ref() {
                Some(Flaw::Untrusted) => ". Check sslrootcert or ~/.postgresql/root.crt",
                Some(Flaw::NotFor(_)) => ". Connect by a name that it has, if need be with hostaddr",
                Some(Flaw::Invalid(_)) => "",
                Some(Flaw::Unsupported(_)) | None => return refused(&other.to_string()).into(),
            };
            Failure::Rejected(refused(&format!("{other}{advice}")))
        }
        Some(rustls::Error::AlertReceived(
            BadCertificate | CertificateExpired | CertificateRevoked | UnknownCA,
        )) => Failure::Rejected(broken(address, error)),
        Some(rustls::Error::AlertReceived(ProtocolVersion)) => {
            refused("it has none of the versions from ssl_min_protocol_version to ssl_max_protocol_version")
                .into()
        }
        _ => broken(address, error).into(),
    }
}
