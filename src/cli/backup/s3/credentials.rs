//! Chooses where credentials come from.
//!
//! A builder of object_store that gets none asks the cloud's metadata address. So it is configured only here, from a [`Source`], and there
//! is no source unless the user has named one.

use std::fs;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredentialProvider};

use super::transport::Transport;
use super::variables::Variables;

const NONE: &str = "s3:// needs credentials. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; or AWS_WEB_IDENTITY_TOKEN_FILE and \
                    AWS_ROLE_ARN; or, to use the role of this instance or container, AWS_EC2_METADATA_DISABLED=false";

pub enum Source {
    Keys {
        id: String,
        secret: String,
        token: Option<String>,
    },
    WebIdentity {
        file: String,
        role: String,
        session: String,
        sts: String,
    },
    /// That of the container if these options name one, and otherwise that of the instance.
    Metadata(Vec<(Key, String)>),
}

impl Source {
    pub fn choose(variables: Variables<'_>, region: &str) -> Result<Source, String> {
        if let Some((id, secret)) = variables.both("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")? {
            let token = variables.get("AWS_SESSION_TOKEN");
            // They go into headers.
            if token
                .iter()
                .chain([&id])
                .any(|value| value.contains(char::is_control))
            {
                return Err("AWS_ACCESS_KEY_ID and AWS_SESSION_TOKEN must have no line breaks or other control characters".into());
            }
            return Ok(Source::Keys { id, secret, token });
        }
        if let Some((file, role)) = variables.both("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN")? {
            // It is read again for each renewal, since Kubernetes replaces it.
            fs::read_to_string(&file)
                .map_err(|e| format!("AWS_WEB_IDENTITY_TOKEN_FILE must name a readable file: {e}"))?;
            let sts = variables.endpoint(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"])?;
            return Ok(Source::WebIdentity {
                file,
                role,
                session: variables
                    .get("AWS_ROLE_SESSION_NAME")
                    .unwrap_or_else(|| "quorate".into()),
                sts: sts.unwrap_or_else(|| format!("https://{}", amazon("sts", region))),
            });
        }
        let disabled = variables.get("AWS_EC2_METADATA_DISABLED");
        if disabled.is_some_and(|value| value.eq_ignore_ascii_case("false")) {
            return metadata(variables).map(Source::Metadata);
        }
        Err(NONE.into())
    }

    /// Sends no request. The provider fetches temporary credentials when they are needed, and again five minutes before they expire.
    pub fn provider(
        self,
        builder: AmazonS3Builder,
        transport: &Transport,
    ) -> object_store::Result<AwsCredentialProvider> {
        let options = match self {
            Source::Keys { id, secret, token } => {
                let keys = [(Key::AccessKeyId, id), (Key::SecretAccessKey, secret)];
                keys.into_iter()
                    .chain(token.map(|token| (Key::Token, token)))
                    .collect()
            }
            Source::WebIdentity {
                file,
                role,
                session,
                sts,
            } => vec![
                (Key::WebIdentityTokenFile, file),
                (Key::RoleArn, role),
                (Key::RoleSessionName, session),
                (Key::StsEndpoint, sts),
            ],
            Source::Metadata(options) => options,
        };
        let builder = options
            .into_iter()
            .fold(builder, |builder, (key, value)| builder.with_config(key, value));
        let store = builder.with_http_connector(transport.for_credentials()).build()?;
        Ok(store.credentials().clone())
    }
}

fn metadata(variables: Variables<'_>) -> Result<Vec<(Key, String)>, String> {
    if let Some(path) = variables.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        if !path.starts_with('/') || path.parse::<hyper::Uri>().is_err() {
            return Err("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI must be the path of a URL".into());
        }
        return Ok(vec![(Key::ContainerCredentialsRelativeUri, path)]);
    }
    let full = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    if let Some((url, file)) = variables.both(full, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")? {
        if url.parse::<hyper::Uri>().is_err() {
            return Err(format!("{full} must be a URL"));
        }
        return Ok(vec![
            (Key::ContainerCredentialsFullUri, url),
            (Key::ContainerAuthorizationTokenFile, file),
        ]);
    }
    let endpoint = variables.endpoint(&["AWS_EC2_METADATA_SERVICE_ENDPOINT"])?;
    Ok(endpoint
        .map(|url| (Key::MetadataEndpoint, url))
        .into_iter()
        .collect())
}

/// The host of one of Amazon's services.
pub fn amazon(service: &str, region: &str) -> String {
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("{service}.{region}.amazonaws.com{country}")
}
