//! Explains and classifies the errors of the `object_store` crate.

use std::io::{self, ErrorKind};

use object_store::{Error, client::HttpError};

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

/// Permanent S3 error codes. The HTTP status may be ambiguous or lost.
const PERMANENT_CODES: [&str; 8] = [
    "(AccessDenied)",
    "(AuthorizationHeaderMalformed)",
    "(ExpiredToken)",
    "(InvalidAccessKeyId)",
    "(InvalidBucketName)",
    "(InvalidToken)",
    "(NotImplemented)",
    "(SignatureDoesNotMatch)",
];

/// Only a missing object is `NotFound`. A missing bucket must not look like an empty one.
pub(crate) fn convert(error: Error) -> io::Error {
    let why = reason(&error);
    let lacks_bucket = ["NoSuchBucket", "ContainerNotFound"]
        .iter()
        .any(|code| why.contains(code));
    let kind = match error {
        Error::NotFound { .. } if !lacks_bucket => ErrorKind::NotFound,
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
            let why = format!("access is denied: {why}");
            return io::Error::new(ErrorKind::PermissionDenied, why);
        }
        _ if is_throttled(&error) => ErrorKind::ResourceBusy,
        Error::NotFound { .. } | Error::NotImplemented { .. } | Error::NotSupported { .. } => {
            ErrorKind::InvalidInput
        }
        _ if PERMANENT_CODES.iter().any(|code| why.ends_with(code)) => ErrorKind::InvalidInput,
        _ if is_unreachable(&error) => ErrorKind::HostUnreachable,
        _ => ErrorKind::Other,
    };
    io::Error::new(kind, why)
}

/// Whether a request that has failed with this error fails until an operator acts.
#[doc(hidden)]
pub fn is_permanent(error: &io::Error) -> bool {
    use ErrorKind::{InvalidInput, NotFound, PermissionDenied};
    matches!(error.kind(), InvalidInput | NotFound | PermissionDenied)
}

pub(crate) fn optional<T>(result: object_store::Result<T>) -> io::Result<Option<T>> {
    match result.map_err(convert) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Whether the request got no HTTP response at all.
fn is_unreachable(error: &Error) -> bool {
    let error: &dyn std::error::Error = error;
    let mut causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.any(|cause| cause.is::<HttpError>())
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
    if text.ends_with("message of type InvalidContentType") {
        return "the endpoint does not use TLS: check the scheme and the port of its URL"
            .to_owned();
    }
    let line = parse_error_body(&text).unwrap_or_else(|| {
        let text = text.strip_prefix(STATUS).unwrap_or(&text);
        text.trim_end_matches([':', ' ']).replace(['\n', '\r'], " ")
    });
    line.chars().take(WHY_CHARS).collect()
}

/// Whether the store asks for fewer requests.
fn is_throttled(error: &Error) -> bool {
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
    use object_store::client::HttpErrorKind;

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

    #[test]
    fn plaintext_response_to_a_handshake_is_explained() {
        let source = "received corrupt message of type InvalidContentType".into();
        let store = "S3";
        assert!(reason(&Error::Generic { store, source }).contains("does not use TLS"));
    }

    #[test]
    fn store_errors_are_one_line_and_classified_for_retry() {
        let of = |error| {
            let error = convert(error);
            assert!(!error.to_string().contains('\n'), "{error}");
            (error.to_string(), is_permanent(&error))
        };
        let response = |status: &str, body: &str| format!("{STATUS}{status}: {body}").into();
        let body = "<?xml version=\"1.0\"?>\n<Error><Code>InvalidAccessKeyId</Code>\
            <Message>The key does not exist in our records.</Message></Error>";
        let denied = |body| Error::PermissionDenied {
            path: "topics/t".to_owned(),
            source: response("403 Forbidden", body),
        };
        let classified = of(denied(body));
        let why = "access is denied: The key does not exist in our records (InvalidAccessKeyId)";
        assert_eq!(classified, (why.into(), true));
        // A HEAD response has no body.
        let classified = of(denied(""));
        assert_eq!(classified, ("access is denied: 403 Forbidden".into(), true));
        let generic = |status, code: &str| {
            let body = format!("<Code>{code}</Code>\n<Message>No.\nAnd more.</Message>");
            let source = response(status, &body);
            of(Error::Generic {
                store: "S3",
                source,
            })
        };
        let expired = generic("400 Bad Request", "ExpiredToken");
        assert_eq!(expired, ("No (ExpiredToken)".into(), true));
        assert!(generic("501 Not Implemented", "NotImplemented").1);
        assert!(!generic("503 Service Unavailable", "SlowDown").1);
    }

    #[test]
    fn busy_store_is_reachable_and_refused_connection_is_not() {
        let is_silence = |source| {
            let store = "S3";
            let error = convert(Error::Generic { store, source });
            error.kind() == ErrorKind::HostUnreachable
        };
        assert!(!is_silence(format!("{STATUS}503 Slow Down").into()));
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let refused = HttpError::new(HttpErrorKind::Connect, refused);
        assert!(is_silence(refused.into()));
    }

    #[test]
    fn missing_bucket_is_not_a_missing_object() {
        let read = |code| {
            let (path, source) = ("t".to_owned(), format!("<Code>{code}</Code>").into());
            optional::<()>(Err(Error::NotFound { path, source }))
        };
        assert_eq!(read("NoSuchKey").unwrap(), None);
        assert!(is_permanent(&read("NoSuchBucket").unwrap_err()));
    }
}
