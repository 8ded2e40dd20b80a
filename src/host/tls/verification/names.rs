//! Matches a host against a certificate by the rules of libpq or of curl, which unlike webpki's also accept the common name.

use std::net::IpAddr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::x509::AttributeTypeAndValue;

use super::chain::Flaw;
use super::constraints::Constraints;

/// The host that a certificate must name.
#[derive(Debug)]
pub enum Name {
    Any,
    /// This one, by libpq's rules: the common name counts if no alternative name is of the host's kind.
    Libpq(String),
    /// That of the connection, by curl's rules: the common name counts only without alternative names, and no pattern matches an address.
    Https,
}

pub(super) fn check(
    name: &Name,
    connected: &str,
    server: &X509Certificate<'_>,
    issuers: &[X509Certificate<'_>],
) -> Result<(), Flaw> {
    let (host, is_https) = match name {
        Name::Any => return Ok(()),
        Name::Libpq(host) => (host.as_str(), false),
        Name::Https => (connected, true),
    };
    let ip = host.parse().ok().map(|ip| match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    });
    // Unlike in OpenSSL, a pattern or a common name without a dot doesn't lead around the constraints.
    let wanted = ip.as_deref().map_or(
        GeneralName::DNSName(host.trim_end_matches('.')),
        GeneralName::IPAddress,
    );
    for ca in issuers {
        if let Some(constraints) = Constraints::of(ca)?
            && !constraints.allow(&wanted)?
        {
            return Err(Flaw::NotFor(format!(
                "{host}, which the name constraints of {} forbid",
                ca.subject()
            )));
        }
    }
    let is_address = is_https && ip.is_some();
    let mut has_kind = false;
    for name in server
        .subject_alternative_name()?
        .iter()
        .flat_map(|names| &names.value.general_names)
    {
        match name {
            GeneralName::DNSName(pattern) if !is_address && matches(pattern, host) => return Ok(()),
            GeneralName::IPAddress(bytes) if ip.as_deref() == Some(bytes) => return Ok(()),
            GeneralName::DNSName(_) => has_kind |= is_https || ip.is_none(),
            GeneralName::IPAddress(_) => has_kind |= is_https || ip.is_some(),
            GeneralName::Invalid(..) => has_kind = true,
            _ => {}
        }
    }
    let common = server.subject().iter_common_name().next().filter(|_| !has_kind);
    match common.map(AttributeTypeAndValue::as_str).transpose()? {
        Some(name) if is_address && name != host => Err(Flaw::NotFor(host.into())),
        Some(name) if matches(name, host) => Ok(()),
        _ => Err(Flaw::NotFor(host.into())),
    }
}

/// A leading `*` stands for exactly one label.
fn matches(pattern: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    match (pattern.strip_prefix("*."), relative.split_once('.')) {
        (Some(domain), Some((label, rest))) => {
            !label.is_empty() && !domain.is_empty() && domain.eq_ignore_ascii_case(rest)
        }
        _ => pattern.eq_ignore_ascii_case(host) || pattern.eq_ignore_ascii_case(relative),
    }
}
