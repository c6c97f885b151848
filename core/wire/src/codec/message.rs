//! Traits of top-level messages.

use bytes::Bytes;

use super::{DecodeError, Decoder, EncodeError, Encoder, Pieces, Struct};
use crate::messages::ApiKey;

/// A top-level schema type: a request, response, record or header.
pub trait Message: Struct {
    /// Kafka's name for the message, such as `FetchRequest`.
    const NAME: &'static str = Self::STRUCT_NAME;
    /// The lowest version that can be encoded and decoded.
    const MIN_VERSION: i16;
    /// The highest version that the struct's fields describe completely.
    const MAX_VERSION: i16;
    /// The highest version that can be encoded and decoded. The fields of the versions above
    /// [`Self::MAX_VERSION`] are methods.
    const LATEST_VERSION: i16 = Self::MAX_VERSION;
    /// The first flexible version (KIP-482), or `i16::MAX` if no version is flexible.
    const FLEXIBLE_FROM: i16;

    /// Decodes one message, and leaves any following bytes unread.
    fn decode(d: &mut Decoder, version: i16) -> Result<Self, DecodeError> {
        let (min, max) = (Self::MIN_VERSION, Self::LATEST_VERSION);
        if !(min..=max).contains(&version) {
            return Err(DecodeError::UnsupportedVersion {
                message: Self::NAME,
                version,
                min,
                max,
            });
        }
        Self::read(d, version)
    }

    /// Appends the message to `e`. Fails if `version` is unsupported or cannot represent the
    /// message.
    fn encode(&self, e: &mut Encoder, version: i16) -> Result<(), EncodeError> {
        let (min, max) = (Self::MIN_VERSION, Self::LATEST_VERSION);
        if !(min..=max).contains(&version) {
            return Err(EncodeError::UnsupportedVersion {
                message: Self::NAME,
                version,
                min,
                max,
            });
        }
        self.write(e, version)
    }

    /// Decodes one message, and rejects trailing bytes.
    fn decode_exact(bytes: Bytes, version: i16) -> Result<Self, DecodeError> {
        let mut d = Decoder::new(bytes);
        let message = Self::decode(&mut d, version)?;
        d.finish()?;
        Ok(message)
    }

    /// Encodes the message without copying large byte fields.
    fn to_pieces(&self, version: i16) -> Result<Pieces, EncodeError> {
        let mut e = Encoder::new();
        self.encode(&mut e, version)?;
        Ok(e.finish())
    }

    /// Encodes the message into one contiguous buffer.
    fn to_bytes(&self, version: i16) -> Result<Bytes, EncodeError> {
        Ok(self.to_pieces(version)?.into_bytes())
    }
}

/// The body of a request.
pub trait ApiRequest: Message {
    /// The request's API key.
    const KEY: ApiKey;
    /// The key in the request's header. It differs from [`Self::KEY`] only in the broker's own
    /// types for an [`AddedApi`](crate::messages::AddedApi).
    #[doc(hidden)]
    const CODE: i16 = Self::KEY.code();
    /// The matching response type.
    type Response: ApiResponse;
}

/// The body of a response.
pub trait ApiResponse: Message {
    /// The API key of the matching request.
    const KEY: ApiKey;

    /// Calls `visit` with each nonzero error code: the response's own, and those of its entries.
    fn for_each_error(&self, visit: impl FnMut(i16)) {
        drop(visit);
    }
}
