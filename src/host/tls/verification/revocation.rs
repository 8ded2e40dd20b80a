//! Checks a chain against revocation lists. As in libpq, each of its CAs must have a current one. webpki can't do this: it reads neither
//! certificates nor lists of version 1, which `openssl ca` makes by default.

use rustls::pki_types::{CertificateRevocationListDer, UnixTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::parse_x509_crl;
use x509_parser::revocation_list::CertificateRevocationList;

use super::chain::Flaw;

pub(super) fn check(
    chain: &[X509Certificate<'_>],
    lists: &[CertificateRevocationListDer<'_>],
    now: UnixTime,
) -> Result<(), Flaw> {
    let now = now.as_secs().cast_signed();
    let lists = lists
        .iter()
        .map(|der| Ok(parse_x509_crl(der).map_err(X509Error::from)?.1));
    let lists: Vec<CertificateRevocationList<'_>> = lists.collect::<Result<_, Flaw>>()?;
    for (depth, certificate) in chain.iter().enumerate() {
        let issuer = chain.get(depth + 1).unwrap_or(certificate);
        let may_sign = issuer.key_usage()?.is_none_or(|usage| usage.value.crl_sign());
        let mut is_covered = false;
        for list in lists
            .iter()
            .filter(|list| list.issuer().as_raw() == certificate.issuer().as_raw())
        {
            let is_current = list.last_update().timestamp() <= now
                && list.next_update().is_none_or(|next| now <= next.timestamp());
            if !(may_sign && is_current && list.verify_signature(issuer.public_key()).is_ok()) {
                continue;
            }
            if list
                .iter_revoked_certificates()
                .any(|revoked| *revoked.serial() == certificate.serial)
            {
                return Err(Flaw::Invalid(format!(
                    "is not valid: {} is revoked",
                    certificate.subject()
                )));
            }
            // Such an extension marks a list that has only a part of the revocations.
            is_covered |= !list.extensions().iter().any(|extension| extension.critical);
        }
        if !is_covered {
            return Err(Flaw::Unsupported(format!(
                "{} has no current and complete revocation list in sslcrl, sslcrldir or ~/.postgresql/root.crl",
                certificate.issuer()
            )));
        }
    }
    Ok(())
}
