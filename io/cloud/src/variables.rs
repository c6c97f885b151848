//! Checks the environment variables that become part of a URL or a header.
//!
//! `object_store` accepts any value, and panics when it builds a request from an invalid one.

use object_store::{aws::AmazonS3ConfigKey, azure::AzureConfigKey, gcp::GoogleConfigKey};
use url::Url;

/// What a variable must hold.
#[derive(Clone, Copy)]
pub(super) enum Syntax {
    /// Printable ASCII without spaces.
    Word,
    /// A word that can be part of a host name.
    Label,
    /// A word that is an HTTP or HTTPS URL.
    Endpoint,
}

/// A builder's key, the usual name of its variable, and its syntax.
type Variable<Key> = (Key, &'static str, Syntax);

pub(super) const S3: &[Variable<AmazonS3ConfigKey>] = {
    use AmazonS3ConfigKey::{AccessKeyId, Endpoint, Region, S3Endpoint, Token};
    &[
        (Endpoint, "AWS_ENDPOINT_URL", Syntax::Endpoint),
        (S3Endpoint, "AWS_ENDPOINT_URL_S3", Syntax::Endpoint),
        (Region, "AWS_REGION", Syntax::Label),
        (AccessKeyId, "AWS_ACCESS_KEY_ID", Syntax::Word),
        (Token, "AWS_SESSION_TOKEN", Syntax::Word),
    ]
};

pub(super) const GOOGLE: &[Variable<GoogleConfigKey>] = {
    use GoogleConfigKey::{BaseUrl, BearerToken};
    &[
        (BaseUrl, "GOOGLE_BASE_URL", Syntax::Endpoint),
        (BearerToken, "GOOGLE_BEARER_TOKEN", Syntax::Word),
    ]
};

pub(super) const AZURE: &[Variable<AzureConfigKey>] = {
    use AzureConfigKey::{AccountName, Endpoint, Token};
    &[
        (Endpoint, "AZURE_STORAGE_ENDPOINT", Syntax::Endpoint),
        (AccountName, "AZURE_STORAGE_ACCOUNT_NAME", Syntax::Label),
        (Token, "AZURE_STORAGE_TOKEN", Syntax::Word),
    ]
};

/// Names the first variable with an invalid value. The value may be a secret, so it is not shown.
pub(super) fn check<Key>(
    variables: &[Variable<Key>],
    value_of: impl Fn(&Key) -> Option<String>,
) -> Result<(), String> {
    for (key, name, syntax) in variables {
        if let Some(fault) = value_of(key).and_then(|value| syntax.fault(&value)) {
            return Err(format!("{name} {fault}"));
        }
    }
    Ok(())
}

impl Syntax {
    fn fault(self, value: &str) -> Option<&'static str> {
        let is_http = |url: Url| matches!(url.scheme(), "http" | "https") && value.contains("://");
        match self {
            _ if !value.bytes().all(|it| it.is_ascii_graphic()) => {
                Some("contains a space, a line break or a character outside ASCII")
            }
            Self::Label | Self::Endpoint if value.contains(['"', '<', '>', '{', '}', '\\']) => {
                Some("contains quotes, a backslash or a placeholder")
            }
            Self::Endpoint if !Url::parse(value).is_ok_and(is_http) => {
                Some("must be a URL that starts with http:// or https://")
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use AmazonS3ConfigKey::{AccessKeyId, Endpoint, Region, Token};

    use super::*;

    fn check_one(key: AmazonS3ConfigKey, value: &str) -> Result<(), String> {
        check(S3, |it| (*it == key).then(|| value.to_owned()))
    }

    #[test]
    fn mistyped_variable_is_named_without_its_value() {
        for (key, value, name) in [
            (Endpoint, "127.0.0.1:9000", "AWS_ENDPOINT_URL"),
            (Endpoint, "localhost:9000", "AWS_ENDPOINT_URL"),
            (Endpoint, "http:localhost", "AWS_ENDPOINT_URL"),
            (Endpoint, "http://localhost ", "AWS_ENDPOINT_URL"),
            (Endpoint, "http://${HOST}", "AWS_ENDPOINT_URL"),
            (Region, "eu-north-1\r", "AWS_REGION"),
            (Region, "\"eu-north-1\"", "AWS_REGION"),
            (AccessKeyId, "dummy\n", "AWS_ACCESS_KEY_ID"),
        ] {
            let error = check_one(key, value).unwrap_err();
            assert!(
                error.starts_with(name) && !error.contains(value.trim()),
                "{error}"
            );
        }
    }

    #[test]
    fn usual_values_are_accepted() {
        for (key, value) in [
            (Endpoint, "http://[::1]:9000/"),
            (Endpoint, "HTTPS://localhost/s3"),
            (Region, "auto"),
            (Token, "a+b/c=="),
            (Token, ""),
        ] {
            assert_eq!(check_one(key, value), Ok(()));
        }
    }
}
