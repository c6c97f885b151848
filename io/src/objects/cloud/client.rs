//! Creates the `object_store` client for a URL, and explains its errors.

use std::{sync::Arc, time::Duration};

use object_store::{
    ClientConfigKey, Error, ObjectStore, ObjectStoreScheme, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    azure::{AzureConfigKey, MicrosoftAzureBuilder},
    gcp::{GoogleCloudStorageBuilder, GoogleConfigKey},
    path::Path,
};
use url::Url;

/// The multipart upload part size. Stores allow 10,000 parts per object, and S3 requires at least 5
/// MiB for all but the last.
pub const PART_BYTES: usize = 8 << 20;
/// The HTTP request timeout, in the crate's syntax. S3 takes minutes to copy 5 GB, and the crate's
/// default is 30 seconds. The callers apply shorter timeouts to everything except copies.
const REQUEST_TIMEOUT: &str = "10m";
/// The maximum length of a store's error message. Some stores return whole pages.
const WHY_CHARS: usize = 300;

/// The prefix of instance metadata addresses. The crate falls back to them if it finds no
/// credentials.
const INSTANCE_METADATA_PREFIX: &str = "169.254.";
/// The message for that case.
const NO_CREDENTIALS: &str = "no credentials were found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, \
    AZURE_STORAGE_ACCOUNT_KEY or GOOGLE_SERVICE_ACCOUNT";

/// The prefix of the crate's message for an error response.
const STATUS: &str = "Server returned non-2xx status code: ";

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
    let store = open(&scheme, url, retry).map_err(|error| reason(&error))?;
    Ok((
        store.ok_or_else(|| format!("the supported schemes are {schemes}"))?,
        root,
    ))
}

fn open(
    scheme: &ObjectStoreScheme,
    url: &str,
    retry: RetryConfig,
) -> Result<Option<Arc<dyn ObjectStore>>, Error> {
    let timeout = ClientConfigKey::Timeout;
    // The environment overrides the default.
    let limit = |name: &str| std::env::var(name).unwrap_or_else(|_| REQUEST_TIMEOUT.to_owned());
    Ok(Some(match scheme {
        ObjectStoreScheme::AmazonS3 => {
            let builder = AmazonS3Builder::from_env().with_url(url).with_retry(retry);
            let timeout = AmazonS3ConfigKey::Client(timeout);
            let builder = builder.with_config(timeout, limit("AWS_TIMEOUT"));
            // A custom endpoint's URL chooses between HTTP and HTTPS.
            Arc::new(builder.with_allow_http(true).build()?)
        }
        ObjectStoreScheme::GoogleCloudStorage => {
            let builder = GoogleCloudStorageBuilder::from_env().with_url(url);
            let timeout = GoogleConfigKey::Client(timeout);
            let builder = builder.with_config(timeout, limit("GOOGLE_TIMEOUT"));
            Arc::new(builder.with_retry(retry).build()?)
        }
        ObjectStoreScheme::MicrosoftAzure => {
            let builder = MicrosoftAzureBuilder::from_env().with_url(url);
            let timeout = AzureConfigKey::Client(timeout);
            let builder = builder.with_config(timeout, limit("AZURE_TIMEOUT"));
            Arc::new(builder.with_retry(retry).build()?)
        }
        _ => return Ok(None),
    }))
}

/// The root cause of an error, in one line. The outer errors only repeat the request.
#[must_use]
pub fn reason(error: &Error) -> String {
    if error.to_string().contains(INSTANCE_METADATA_PREFIX) {
        return NO_CREDENTIALS.to_owned();
    }
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let text = cause.to_string();
    let line = parse_error_body(&text).unwrap_or_else(|| {
        let text = text.strip_prefix(STATUS).unwrap_or(&text);
        text.trim_end_matches([':', ' ']).replace(['\n', '\r'], " ")
    });
    line.chars().take(WHY_CHARS).collect()
}

/// Whether the store asks for fewer requests.
pub(super) fn is_throttled(error: &Error) -> bool {
    let text = error.to_string();
    let status = text.split_once(STATUS).map_or("", |it| it.1);
    status.starts_with("429")
        || ["SlowDown", "ServerBusy"]
            .iter()
            .any(|it| status.contains(it))
}

/// Extracts the message and code from an error body: XML, or possibly JSON from Google.
fn parse_error_body(text: &str) -> Option<String> {
    let between = |open, close| Some(text.split_once(open)?.1.split_once(close)?.0);
    let code = between("<Code>", "</Code>");
    let message = between("<Message>", "</Message>").or(between("\"message\": \"", "\""));
    let message = message.and_then(|message| message.lines().next());
    let message = message.map(|message| message.trim_end_matches('.'));
    match (message, code) {
        (Some(message), Some(code)) => Some(format!("{message} ({code})")),
        (one, other) => one.or(other).map(str::to_owned),
    }
}

/// Maps `NotFound` to `None`.
///
/// # Errors
/// Any other error.
pub fn found<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Ok(it) => Ok(Some(it)),
        Err(Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_credentials_error_names_the_variables() {
        let message =
            "Error performing PUT http://169.254.169.254/latest/api/token in 20s: timed out";
        let error = Error::Generic {
            store: "S3",
            source: message.into(),
        };
        assert!(reason(&error).contains("set AWS_ACCESS_KEY_ID"));
    }
}
