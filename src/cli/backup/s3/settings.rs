//! Reads the `AWS_*` variables. They are the only source of keys: no metadata service is asked.

use std::num::NonZeroU32;
use std::time::Duration;

use rusty_s3::{Bucket, Credentials, UrlStyle};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, TcpConnector};
use ureq::{Agent, Proxy};

use super::tls::Tls;

/// An attempt fails if it makes no progress for this long.
const SILENCE: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub struct Settings {
    pub bucket: Bucket,
    pub keys: Credentials,
    pub agent: Agent,
    pub attempts: NonZeroU32,
}

/// Whether this can be the name of a bucket, a region or an error.
pub fn is_plain(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

impl Settings {
    pub fn new(bucket: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<Settings, String> {
        // A secret that was made from a file often ends with a line break.
        let get = |name: &str| Some(variable(name)?.trim().to_owned()).filter(|value| !value.is_empty());
        let (key, secret) = get("AWS_ACCESS_KEY_ID").zip(get("AWS_SECRET_ACCESS_KEY")).ok_or(
            "s3:// needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Profiles and instance roles are not used",
        )?;
        let keys = match get("AWS_SESSION_TOKEN") {
            Some(token) => Credentials::new_with_token(key, secret, token),
            None => Credentials::new(key, secret),
        };
        let region = get("AWS_REGION").or_else(|| get("AWS_DEFAULT_REGION"));
        let endpoint = get("AWS_ENDPOINT_URL_S3").or_else(|| get("AWS_ENDPOINT_URL"));
        let bucket = locate(bucket, region.as_deref().unwrap_or("us-east-1"), endpoint)?;
        let attempts = get("AWS_MAX_ATTEMPTS").map_or(Ok(NonZeroU32::MAX), |number| number.parse());
        let is_secure = bucket.base_url().scheme() == "https";
        let config = Agent::config_builder()
            .http_status_as_error(false)
            // A signature is for one host.
            .max_redirects(0)
            .proxy(Proxy::try_from_env().filter(|_| is_secure))
            .timeout_resolve(Some(SILENCE))
            .timeout_connect(Some(SILENCE))
            .timeout_per_read(Some(SILENCE))
            .timeout_per_write(Some(SILENCE));
        let connector =
            ().chain(ConnectProxyConnector::default())
                .chain(TcpConnector::default())
                .chain(Tls::new(get("AWS_CA_BUNDLE").as_deref())?);
        Ok(Settings {
            bucket,
            keys,
            agent: Agent::with_parts(config.build(), connector, DefaultResolver::default()),
            attempts: attempts.map_err(|_| "AWS_MAX_ATTEMPTS must be a number above 0")?,
        })
    }
}

/// Without an endpoint, the bucket is Amazon's.
pub fn locate(name: &str, region: &str, endpoint: Option<String>) -> Result<Bucket, String> {
    if !is_plain(region) {
        return Err("AWS_REGION must be a name such as eu-west-1".into());
    }
    // Amazon's certificates cover no names with dots, and other servers rarely have a host name for each bucket.
    let is_host = endpoint.is_none() && name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-'));
    let style = if is_host {
        UrlStyle::VirtualHost
    } else {
        UrlStyle::Path
    };
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com{country}"));
    let bucket = endpoint
        .parse()
        .ok()
        .and_then(|url| Bucket::new(url, style, name.to_owned(), region.to_owned()).ok());
    bucket.ok_or_else(|| {
        "AWS_ENDPOINT_URL or AWS_ENDPOINT_URL_S3 must be a URL such as https://host:9000".into()
    })
}
