//! Channel binding: ties a login to the certificate of the server.

use quorate_host::tls::verification::parse;
use ring::digest::{SHA256, SHA384, SHA512, digest};
use rustls::pki_types::CertificateDer;
use x509_parser::oid_registry as oids;
use x509_parser::signature_algorithm::RsaSsaPssParams;

/// The value for `tls-server-end-point` of RFC 5929: a hash of the certificate, by the function of its signature but at least SHA-256.
pub(super) fn end_point(der: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let certificate = parse(der).ok()?;
    let signature = &certificate.signature_algorithm;
    let name = if signature.algorithm == oids::OID_PKCS1_RSASSAPSS {
        RsaSsaPssParams::try_from(signature.parameters.as_ref()?)
            .ok()?
            .hash_algorithm_oid()
            .to_owned()
    } else {
        signature.algorithm.to_owned()
    };
    let functions = [
        (
            &SHA256,
            [
                oids::OID_PKCS1_MD5WITHRSAENC,
                oids::OID_PKCS1_SHA1WITHRSA,
                oids::OID_HASH_SHA1,
            ],
        ),
        (
            &SHA256,
            [
                oids::OID_PKCS1_SHA256WITHRSA,
                oids::OID_SIG_ECDSA_WITH_SHA256,
                oids::OID_NIST_HASH_SHA256,
            ],
        ),
        (
            &SHA384,
            [
                oids::OID_PKCS1_SHA384WITHRSA,
                oids::OID_SIG_ECDSA_WITH_SHA384,
                oids::OID_NIST_HASH_SHA384,
            ],
        ),
        (
            &SHA512,
            [
                oids::OID_PKCS1_SHA512WITHRSA,
                oids::OID_SIG_ECDSA_WITH_SHA512,
                oids::OID_NIST_HASH_SHA512,
            ],
        ),
    ];
    let (function, _) = functions.iter().find(|(_, names)| names.contains(&name))?;
    Some(digest(function, der).as_ref().to_vec())
}
