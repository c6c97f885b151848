//! Creates the `object_store` client for a URL.

use std::{sync::Arc, time::Duration};

use object_store::{
    ClientConfigKey, Error, ObjectStore, ObjectStoreScheme, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    azure::{AzureConfigKey, MicrosoftAzureBuilder},
    gcp::{GoogleCloudStorageBuilder, GoogleConfigKey},
    path::Path,
};
use url::Url;

use crate::{error::reason, variables};

/// The multipart upload part size. Stores allow 10,000 parts per object, and S3 requires at least 5
/// MiB for all but the last.
pub const PART_BYTES: usize = 8 << 20;
/// The HTTP request timeout, in the crate's syntax. S3 takes minutes to copy 5 GB, and the crate's
/// default is 30 seconds. The callers apply shorter timeouts to everything except copies.
const REQUEST_TIMEOUT: &str = "10m";
/// Installs the TLS crypto provider that HTTPS clients need.
#[expect(
    deprecated,
    reason = "the other provider adds a minute of C compilation, and either is sufficient"
)]
pub fn prepare_tls() {
    // Fails only if a provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
}

/// The client for a URL such as `s3://bucket/topics`, and the prefix in it. Credentials and custom
/// endpoints come from the vendor's usual environment variables.
///
/// # Errors
/// If the URL or those variables are invalid. For an unknown scheme, the text lists `schemes`.
pub fn connect(url: &str, schemes: &str) -> Result<(Arc<dyn ObjectStore>, Path), String> {
    // The callers do their own retries and log them.
    let retry = RetryConfig {
        max_retries: 2,
        retry_timeout: Duration::from_secs(20),
        ..RetryConfig::default()
    };
    connect_with(url, schemes, retry)
}

pub(super) fn connect_with(
    url: &str,
    schemes: &str,
    retry: RetryConfig,
) -> Result<(Arc<dyn ObjectStore>, Path), String> {
    let parsed = Url::parse(url).map_err(|error| error.to_string())?;
    let (scheme, root) = ObjectStoreScheme::parse(&parsed).map_err(|error| error.to_string())?;
    let store = open(&scheme, url, retry)?;
    Ok((
        store.ok_or_else(|| format!("the supported schemes are {schemes}"))?,
        root,
    ))
}

fn open(
    scheme: &ObjectStoreScheme,
    url: &str,
    retry: RetryConfig,
) -> Result<Option<Arc<dyn ObjectStore>>, String> {
    let invalid = |error: Error| reason(&error);
    let timeout = ClientConfigKey::Timeout;
    // The environment overrides the default.
    let limit = |name: &str| std::env::var(name).unwrap_or_else(|_| REQUEST_TIMEOUT.to_owned());
    Ok(Some(match scheme {
        ObjectStoreScheme::AmazonS3 => {
            let builder = AmazonS3Builder::from_env().with_url(url).with_retry(retry);
            let timeout = AmazonS3ConfigKey::Client(timeout);
            let builder = builder.with_config(timeout, limit("AWS_TIMEOUT"));
            variables::check(variables::S3, |key| builder.get_config_value(key))?;
            // A custom endpoint's URL chooses between HTTP and HTTPS.
            Arc::new(builder.with_allow_http(true).build().map_err(invalid)?)
        }
        ObjectStoreScheme::GoogleCloudStorage => {
            let builder = GoogleCloudStorageBuilder::from_env().with_url(url);
            let timeout = GoogleConfigKey::Client(timeout);
            let builder = builder.with_config(timeout, limit("GOOGLE_TIMEOUT"));
            variables::check(variables::GOOGLE, |key| builder.get_config_value(key))?;
            Arc::new(builder.with_retry(retry).build().map_err(invalid)?)
        }
        ObjectStoreScheme::MicrosoftAzure => {
            let builder = MicrosoftAzureBuilder::from_env().with_url(url);
            let timeout = AzureConfigKey::Client(timeout);
            let builder = builder.with_config(timeout, limit("AZURE_TIMEOUT"));
            variables::check(variables::AZURE, |key| builder.get_config_value(key))?;
            Arc::new(builder.with_retry(retry).build().map_err(invalid)?)
        }
        _ => return Ok(None),
    }))
}
