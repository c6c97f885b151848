//! Building blocks of the generated codecs: the message traits, and the primitive types of Kafka's
//! protocol in [`Decoder`] and [`Encoder`].
//!
//! In a *flexible* version (KIP-482), a length is an unsigned varint of the length plus one, zero
//! means null, and every struct ends with tagged fields. Only this module implements the flexible
//! and non-flexible forms of each primitive.

pub(crate) mod added;
mod array;
mod decoder;
mod encoder;
mod message;
mod tagged;
pub mod varint;

pub use array::{Element, Struct};
pub use decoder::{
    ALLOCATION_FACTOR, ALLOCATION_FLOOR, DecodeError, Decoder, NAME_BYTES_PER_ENTRY,
};
pub use encoder::{EncodeError, Encoder, Gap, Pieces, SHARE_FROM};
pub use message::{ApiRequest, ApiResponse, Message};
pub use tagged::RawTaggedField;

/// Imports for every generated module.
pub(crate) mod prelude {
    pub(crate) use super::encoder::lacks;
    pub(crate) use super::{
        ApiRequest, ApiResponse, DecodeError, Decoder, EncodeError, Encoder, Message,
        RawTaggedField, Struct, added,
    };
    pub(crate) use crate::messages::ApiKey;
    pub(crate) use crate::{Str, Uuid};
    pub(crate) use alloc::vec::Vec;
    pub(crate) use bytes::Bytes;
}
