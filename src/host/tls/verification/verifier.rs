//! What the handshake asks about the server: whether its certificate is trusted, and whether it has that certificate's key.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, OtherError, SignatureScheme};
use webpki::RawPublicKeyEntity;
use x509_parser::public_key::PublicKey;

use super::chain::{Flaw, Trust, parse};
use super::names::{self, Name};
use super::revocation;

#[derive(Debug)]
pub struct Verifier {
    /// `None`: any certificate is accepted.
    pub trust: Option<Trust>,
    pub name: Name,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl From<Flaw> for rustls::Error {
    fn from(flaw: Flaw) -> rustls::Error {
        CertificateError::Other(OtherError(Arc::new(flaw))).into()
    }
}

/// The key that must have signed the handshake. It is taken out of the certificate here, since rustls reads only those of version 3.
fn key<'a>(der: &'a CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'a>, Flaw> {
    let key = parse(der)?.tbs_certificate.subject_pki;
    let significant = |modulus: &[u8]| modulus.iter().skip_while(|byte| **byte == 0).count();
    // ring would only report a bad signature.
    if matches!(key.parsed(), Ok(PublicKey::RSA(key)) if significant(key.modulus) < 2048 / 8) {
        return Err(Flaw::Unsupported("its RSA key has fewer than 2048 bits".into()));
    }
    Ok(key.raw.into())
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        connected: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(trust) = &self.trust {
            let chain = trust.verify(parse(certificate)?, sent, self.algorithms.all, now)?;
            if let Some(lists) = &trust.lists {
                revocation::check(&chain, lists, now)?;
            }
            names::check(&self.name, &connected.to_str(), &chain[0], &chain[1..])?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = key(certificate)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(Flaw::from)?;
        // In TLS 1.2, a scheme doesn't name the curve, so it stands for several algorithms.
        let schemes = self
            .algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| *algorithms);
        if algorithms.any(|algorithm| {
            key.verify_signature(*algorithm, message, signed.signature())
                .is_ok()
        }) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature_with_raw_key(message, &key(certificate)?, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::{ClientConfig, ServerConfig};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    /// Channel binding relies on this, also where no CA is trusted.
    #[tokio::test]
    async fn a_server_must_have_the_key_of_its_certificate() {
        let provider = crate::tls::provider();
        let [own, other] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["db".into()]).unwrap());
        for version in rustls::ALL_VERSIONS {
            for (signer, is_right) in [(&own, true), (&other, false)] {
                let key = signer.signing_key.serialize_der().try_into().unwrap();
                let key = CertifiedKey::new(
                    vec![own.cert.der().clone()],
                    provider.key_provider.load_private_key(key).unwrap(),
                );
                let server = ServerConfig::builder_with_provider(provider.clone())
                    .with_protocol_versions(&[version])
                    .unwrap()
                    .with_no_client_auth()
                    .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
                let verifier = Verifier {
                    trust: None,
                    name: Name::Any,
                    algorithms: provider.signature_verification_algorithms,
                };
                let client = ClientConfig::builder_with_provider(provider.clone())
                    .with_safe_default_protocol_versions()
                    .unwrap()
                    .dangerous()
                    .with_custom_certificate_verifier(Arc::new(verifier))
                    .with_no_client_auth();
                let (near, far) = tokio::io::duplex(1 << 16);
                let (connected, _) = tokio::join!(
                    TlsConnector::from(Arc::new(client)).connect("db".try_into().unwrap(), near),
                    TlsAcceptor::from(Arc::new(server)).accept(far),
                );
                assert_eq!(connected.is_ok(), is_right, "{version:?}");
            }
        }
    }
}
