//! Name constraints (RFC 5280, section 4.2.1.10): a CA may limit the names in all certificates below it.
//!
//! webpki checks only host names and addresses in subjectAltName. OpenSSL also checks the subject: as a directory name, its e-mail
//! address, and its common name. What can't be compared here is refused.

use x509_parser::asn1_rs::{Any, FromDer, oid};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName::{self, DNSName, DirectoryName, IPAddress, OtherName, RFC822Name};
use x509_parser::oid_registry::OID_X509_EXT_NAME_CONSTRAINTS;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use super::chain::{Flaw, names_as_issuer};

/// One CA's constraints. Each name stands for itself and all names below it.
#[derive(Default)]
pub(super) struct Constraints<'a> {
    permitted: Vec<GeneralName<'a>>,
    excluded: Vec<GeneralName<'a>>,
}

/// Checks a chain, which begins with the server's certificate.
pub(super) fn check(chain: &[X509Certificate<'_>]) -> Result<(), Flaw> {
    for (top, ca) in chain.iter().enumerate().skip(1) {
        let Some(constraints) = Constraints::of(ca)? else {
            continue;
        };
        for (depth, certificate) in chain[..top].iter().enumerate() {
            // A CA that certifies its own new key introduces no name.
            if depth > 0 && names_as_issuer(certificate, certificate) {
                continue;
            }
            for name in names_of(certificate, depth == 0)? {
                if !constraints.allow(&name)? {
                    let ca = ca.subject();
                    return Err(Flaw::Invalid(format!(
                        "is not valid: the name constraints of {ca} forbid {name}"
                    )));
                }
            }
        }
    }
    Ok(())
}

fn names_of<'a>(certificate: &'a X509Certificate<'_>, is_server: bool) -> Result<Vec<GeneralName<'a>>, Flaw> {
    let (subject, alternatives) = (certificate.subject(), certificate.subject_alternative_name()?);
    let mut names = alternatives
        .map(|names| names.value.general_names.clone())
        .unwrap_or_default();
    if is_server && !names.iter().any(|name| matches!(name, DNSName(_))) {
        for common in subject.iter_common_name() {
            // A common name such as "Shop database" names no host. OpenSSL also passes over one without a dot.
            let common = common.as_str()?;
            let is_plain = common
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
            names.extend((is_plain && common.trim_matches('.').contains('.')).then_some(DNSName(common)));
        }
    }
    for address in subject.iter_email() {
        names.push(RFC822Name(address.as_str()?));
    }
    names.extend(subject.iter().next().map(|_| DirectoryName(subject.clone())));
    Ok(names)
}

impl<'a> Constraints<'a> {
    /// x509-parser's own reader won't do, since it passes over a malformed list, and over the bounds of a subtree.
    pub(super) fn of(ca: &X509Certificate<'a>) -> Result<Option<Constraints<'a>>, Flaw> {
        let Some(extension) = ca.get_extension_unique(&OID_X509_EXT_NAME_CONSTRAINTS)? else {
            return Ok(None);
        };
        let unreadable = || Flaw::Unsupported(format!("{} has unreadable name constraints", ca.subject()));
        let (_, lists) = Vec::<Any<'a>>::from_der(extension.value).map_err(|_| unreadable())?;
        let mut constraints = Constraints::default();
        for list in lists {
            let mut rest = list.data;
            while !rest.is_empty() {
                let (next, subtree) = Any::from_der(rest).map_err(|_| unreadable())?;
                match (list.tag().0, GeneralName::from_der(subtree.data)) {
                    (_, Ok((_, GeneralName::Invalid(..)))) => return Err(unreadable()),
                    (0, Ok(([], base))) => constraints.permitted.push(base),
                    (1, Ok(([], base))) => constraints.excluded.push(base),
                    _ => return Err(unreadable()),
                }
                rest = next;
            }
        }
        Ok(Some(constraints))
    }

    /// Only the constraints of a name's own kind apply to it. Without any, it is allowed.
    pub(super) fn allow(&self, name: &GeneralName<'_>) -> Result<bool, Flaw> {
        let compare = |bases: &[GeneralName<'_>]| -> Result<Vec<bool>, Flaw> {
            bases
                .iter()
                .filter_map(|base| is_within(name, base).transpose())
                .collect()
        };
        let (permitted, excluded) = (compare(&self.permitted)?, compare(&self.excluded)?);
        Ok((permitted.is_empty() || permitted.contains(&true)) && !excluded.contains(&true))
    }
}

/// `None` if they are of different kinds.
fn is_within(name: &GeneralName<'_>, base: &GeneralName<'_>) -> Result<Option<bool>, Flaw> {
    let unsupported =
        || Flaw::Unsupported(format!("{name} can't be compared with its CA's name constraints"));
    let ends_with = |name: &str, end: &str| name.to_ascii_lowercase().ends_with(&end.to_ascii_lowercase());
    Ok(Some(match (name, base) {
        (DNSName(name), DNSName(base)) if base.is_empty() || base.starts_with('.') => ends_with(name, base),
        (DNSName(name), DNSName(base)) => ends_with(&format!(".{name}"), &format!(".{base}")),
        // The base is an address, followed by its mask.
        (IPAddress(name), IPAddress(base)) => {
            let (network, mask) = base.split_at(base.len() / 2);
            base.len() == 2 * name.len() && (0..name.len()).all(|at| (name[at] ^ network[at]) & mask[at] == 0)
        }
        // The base is a mailbox, a host, or with a leading dot all hosts of a domain.
        (RFC822Name(name), RFC822Name(base)) => {
            let (user, host) = name.rsplit_once('@').ok_or_else(unsupported)?;
            let (only_user, only_host) = base.rsplit_once('@').unwrap_or(("", base));
            let is_in_domain = base.starts_with('.') && ends_with(name, base);
            is_in_domain || host.eq_ignore_ascii_case(only_host) && ["", user].contains(&only_user)
        }
        (DirectoryName(name), DirectoryName(base)) => canonical(name)?.starts_with(&canonical(base)?),
        // SmtpUTF8Mailbox is an e-mail address, too.
        (OtherName(kind, _), RFC822Name(_)) if *kind == oid!(1.3.6.1.5.5.7.8.9) => return Err(unsupported()),
        (GeneralName::Invalid(..), _) => return Err(unsupported()),
        _ if std::mem::discriminant(name) == std::mem::discriminant(base) => return Err(unsupported()),
        _ => return Ok(None),
    }))
}

/// The parts of a directory name as OpenSSL compares them: regardless of the type of string, of ASCII case and of extra spaces.
fn canonical(name: &X509Name<'_>) -> Result<Vec<Vec<String>>, Flaw> {
    let text = |attribute: &AttributeTypeAndValue<'_>| {
        let words: Vec<&str> = attribute.as_str()?.split_ascii_whitespace().collect();
        Ok(format!(
            "{}={}",
            attribute.attr_type(),
            words.join(" ").to_ascii_lowercase()
        ))
    };
    name.iter()
        .map(|part| {
            let mut attributes = part.iter().map(text).collect::<Result<Vec<_>, Flaw>>()?;
            attributes.sort();
            Ok(attributes)
        })
        .collect()
}
