//! Codecs for Apache Kafka 4.4: RPC messages, metadata records, coordinator records and record
//! batches.
//!
//! The build script generates the message types from one compact table per message (see
//! `schema/README.md`). As in Kafka, one schema language covers all of them. Each message is a
//! plain struct that implements [`codec::Message`]:
//!
//! ```
//! use ottla_wire::Message;
//! use ottla_wire::messages::{MetadataRequest, metadata_request::MetadataRequestTopic};
//!
//! let topic = MetadataRequestTopic { name: Some("orders".into()), ..Default::default() };
//! let request = MetadataRequest { topics: Some(vec![topic]), ..Default::default() };
//! let bytes = request.to_bytes(12)?;
//! assert_eq!(MetadataRequest::decode_exact(bytes, 12).unwrap(), request);
//! # Ok::<(), ottla_wire::EncodeError>(())
//! ```
//!
//! Decoding is zero-copy ([`Str`] and `Bytes` are slices of the frame) and treats its input as
//! untrusted (see [`Decoder`]). Encoding produces [`Pieces`], which share large payloads instead of
//! copying them.
#![no_std]

extern crate alloc;

mod api_key;
#[cfg(test)]
mod arbitrary;
pub mod codec;
mod error_code;
mod framing;
mod recorded;
pub mod records;
mod str;
#[cfg(test)]
mod tests;
mod uuid;

pub use api_key::UnknownApiKey;
pub use codec::{
    ApiRequest, ApiResponse, DecodeError, Decoder, EncodeError, Encoder, Message, Pieces,
    RawTaggedField,
};
pub use error_code::ErrorCode;
pub use framing::{AddedRecord, METADATA_FRAME_VERSION};
pub use str::Str;
pub use uuid::{ParseUuidError, Uuid};

/// Declares a module of generated messages.
macro_rules! generated {
    ($(#[$doc:meta])* $module:ident, $file:literal) => {
        $(#[$doc])*
        #[allow(
            missing_docs,
            unused_imports,
            unused_variables,
            unused_parens,
            unused_mut,
            clippy::all,
            reason = "generated: the names are Kafka's and its protocol guide explains them; \
                      the other lints are about style"
        )]
        pub mod $module {
            #[allow(unused_imports)]
            use crate::{api_key::{ApiInfo, UnknownApiKey}, codec::prelude::*};
            include!(concat!(env!("OUT_DIR"), "/", $file));
        }
    };
}

generated!(
    /// Requests, responses and their headers.
    messages,
    "rpc.rs"
);
generated!(
    /// The records of the metadata log, `__cluster_metadata`.
    metadata,
    "metadata.rs"
);
generated!(
    /// The records of `__consumer_offsets`, and the subscriptions and assignments of the classic
    /// consumer protocol.
    group,
    "group.rs"
);
generated!(
    /// The records of `__transaction_state`, and the markers that end a transaction.
    transaction,
    "transaction.rs"
);
generated!(
    /// The records of `__share_group_state`.
    share,
    "share.rs"
);
generated!(
    /// Producer state snapshots, and the metadata records of remote log segments.
    storage,
    "storage.rs"
);
generated!(
    /// KRaft's quorum state and control records.
    raft,
    "raft.rs"
);
