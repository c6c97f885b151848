//! Properties of each [`ApiKey`]: its name, versions and header versions.

use core::fmt;
use core::ops::RangeInclusive;

use crate::messages::{API_INFO, ApiKey};

/// An API key that is not an [`ApiKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown API key {0}")]
pub struct UnknownApiKey(pub i16);

/// A row of `API_INFO`, which is generated from the message tables.
#[derive(Debug)]
pub(crate) struct ApiInfo {
    pub(crate) name: &'static str,
    pub(crate) min: i16,
    pub(crate) max: i16,
    pub(crate) request_flexible: i16,
    pub(crate) response_flexible: i16,
    pub(crate) latest_unstable: bool,
    pub(crate) broker: bool,
    pub(crate) controller: bool,
}

impl ApiKey {
    fn info(self) -> &'static ApiInfo {
        // API keys are contiguous, which a test below checks.
        &API_INFO[self as usize]
    }

    /// The numeric API key in request headers.
    pub const fn code(self) -> i16 {
        self as i16
    }

    /// Kafka's name for the API, such as `CreateTopics`.
    pub fn name(self) -> &'static str {
        self.info().name
    }

    /// The versions up to [`Message::MAX_VERSION`](crate::Message::MAX_VERSION). The range is empty
    /// for the four APIs that Kafka 4 removed. A broker may advertise other versions; see also
    /// [`ApiKey::latest_unstable`].
    pub fn valid_versions(self) -> RangeInclusive<i16> {
        self.info().min..=self.info().max
    }

    /// Whether the latest version may still change, and must not be advertised by default.
    pub fn latest_unstable(self) -> bool {
        self.info().latest_unstable
    }

    /// Whether broker listeners serve this API.
    pub fn on_broker(self) -> bool {
        self.info().broker
    }

    /// Whether controller listeners serve this API.
    pub fn on_controller(self) -> bool {
        self.info().controller
    }

    /// The request header version for `version` of this API.
    pub fn request_header_version(self, version: i16) -> i16 {
        if version >= self.info().request_flexible {
            2
        } else {
            1
        }
    }

    /// The response header version for `version` of this API. It is always 0 for `ApiVersions`,
    /// because a client must parse that response before it knows the broker's versions.
    pub fn response_header_version(self, version: i16) -> i16 {
        i16::from(self != ApiKey::ApiVersions && version >= self.info().response_flexible)
    }
}

impl fmt::Display for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_key_equals_its_table_index() {
        assert_eq!(ApiKey::ALL.len(), API_INFO.len());
        for (i, &key) in ApiKey::ALL.iter().enumerate() {
            assert_eq!(key as usize, i);
            assert_eq!(ApiKey::try_from(key.code()), Ok(key));
        }
        assert_eq!(ApiKey::try_from(93), Err(UnknownApiKey(93)));
        assert_eq!(ApiKey::try_from(-1), Err(UnknownApiKey(-1)));
    }

    #[test]
    fn headers_are_flexible_where_the_body_is() {
        assert_eq!(ApiKey::Fetch.request_header_version(11), 1);
        assert_eq!(ApiKey::Fetch.request_header_version(12), 2);
        assert_eq!(ApiKey::Fetch.response_header_version(11), 0);
        assert_eq!(ApiKey::Fetch.response_header_version(12), 1);
        assert_eq!(ApiKey::ApiVersions.request_header_version(3), 2);
        assert_eq!(ApiKey::ApiVersions.response_header_version(4), 0);
        assert_eq!(ApiKey::SaslHandshake.request_header_version(1), 1);
    }

    #[test]
    fn removed_apis_have_no_versions() {
        assert!(ApiKey::LeaderAndIsr.valid_versions().is_empty());
        assert_eq!(ApiKey::Produce.valid_versions(), 3..=13);
        assert!(ApiKey::InitProducerId.latest_unstable());
    }
}
