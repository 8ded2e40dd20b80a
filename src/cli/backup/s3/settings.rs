//! Configures object_store for a bucket, from the `AWS_*` variables.

use std::num::NonZeroU32;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::{ClientOptions, HeaderMap, RetryConfig};

use super::connector::Connector;
use super::credentials::{Source, amazon};
use super::transport::Transport;
use super::variables::{Variables, is_plain};

#[derive(Clone)]
pub struct Settings {
    pub bucket: String,
    pub attempts: NonZeroU32,
    /// Has its credentials.
    builder: AmazonS3Builder,
    transport: Transport,
}

impl Settings {
    pub fn new(bucket: &str, variables: Variables<'_>) -> Result<Settings, String> {
        let region = variables
            .first(&["AWS_REGION", "AWS_DEFAULT_REGION"])
            .unwrap_or_else(|| "us-east-1".into());
        if !is_plain(&region) {
            return Err("AWS_REGION must be a name such as eu-west-1".into());
        }
        let source = Source::choose(variables, &region)?;
        let endpoint = variables.endpoint(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"])?;
        let attempts = variables
            .get("AWS_MAX_ATTEMPTS")
            .map_or(Ok(NonZeroU32::MAX), |number| number.parse());
        let attempts = attempts.map_err(|_| "AWS_MAX_ATTEMPTS must be a number above 0")?;
        let transport = Transport::new(Connector::new(variables)?, &region);
        let builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            // With the next option, the endpoint is taken as the URL of the bucket, whichever its style.
            .with_endpoint(locate(bucket, &region, endpoint))
            .with_virtual_hosted_style_request(true)
            .with_region(region)
            // Google has none.
            .with_disable_bulk_delete(true)
            // `Client::retry` says why.
            .with_retry(RetryConfig {
                max_retries: 0,
                ..RetryConfig::default()
            });
        let credentials = source
            .provider(builder.clone(), &transport)
            .map_err(|e| e.to_string())?;
        Ok(Settings {
            bucket: bucket.into(),
            attempts,
            builder: builder.with_credentials(credentials),
            transport,
        })
    }

    /// A store that signs and sends these headers too, and tolerates so much more silence. All stores share connections and credentials.
    pub fn store(&self, headers: HeaderMap, patience: Duration) -> object_store::Result<AmazonS3> {
        let builder = self
            .builder
            .clone()
            .with_client_options(ClientOptions::new().with_default_headers(headers));
        builder
            .with_http_connector(self.transport.with_patience(patience))
            .build()
    }
}

/// The URL of a bucket. Without an endpoint, it is Amazon's.
pub fn locate(name: &str, region: &str, endpoint: Option<String>) -> String {
    // Amazon's certificates cover no names with dots, and other servers rarely have a host name for each bucket.
    let is_host = name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-'));
    match endpoint {
        Some(endpoint) => format!("{endpoint}/{name}"),
        None if is_host => format!("https://{name}.{}", amazon("s3", region)),
        None => format!("https://{}/{name}", amazon("s3", region)),
    }
}
