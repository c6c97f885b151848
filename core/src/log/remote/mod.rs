//! Tiered storage (KIP-405): the part of a log that is stored in an object store.
//!
//! The local [`Log`](super::Log) is the same with and without tiered storage: its log start offset
//! is the *local* one, and followers replicate that. Only the leader knows the rest, from the
//! partition's [`Manifest`] in the store. See docs/adr/0028.
//!
//! - [`RemoteLogManager`] decides what the leader uploads, commits and deletes.
//! - [`ledger`] is what the metadata records, and [`claim`] decides whose the store is.
//! - [`Restore`] decides where an empty follower starts, and [`Replay`] derives producer state.
//! - [`deleted`] decides when the objects of a deleted topic go.
//! - [`SegmentCopy`] turns a local segment into an object.
//! - [`RemoteCache`] decides which parts of objects are read, and serves fetches from them.
//!
//! Safety rules:
//! - Only sealed, synced segments below the last stable offset are uploaded.
//! - Nothing is written to a store whose owner does not match the ledger.
//! - A leader assigns no offset that the store has. In a restored cluster it reads the store first.
//! - A replica that starts after remote records appends nothing until it has their producers.
//! - A local segment is deleted only after a committed manifest and the ledger cover it.
//! - A manifest is replaced only if it is unchanged, and never by a leader of an earlier epoch.
//! - An object is deleted only after a commit that makes it impossible to refer to it again.

mod cache;
#[doc(hidden)]
pub mod changes;
#[doc(hidden)]
pub mod check;
#[doc(hidden)]
pub mod claim;
mod compare;
mod config;
mod copy;
#[doc(hidden)]
pub mod deleted;
mod entry;
mod format;
mod inspect;
#[doc(hidden)]
pub mod ledger;
mod lineage;
pub(crate) mod manager;
mod manifest;
pub mod names;
mod object;
mod pace;
mod replay;
mod restore;
mod session;
mod stop;
mod sweep;
mod tail;

pub use crate::compat::remote_topics as topics;

pub use self::{
    cache::{CachedRead, Load, LoadError, PartitionKey, ReadOutcome, RemoteCache, RemoteRead},
    config::{RemoteConfig, RemoteMode, RemoteSettings},
    copy::{CopyStep, SegmentCopy, Upload},
    format::Corrupt,
    manager::{Action, Input, LocalLog, RemoteLogManager},
    manifest::{Manifest, RemoteSegment, SegmentId},
    object::{Chunk, Piece},
};
#[doc(hidden)]
pub use self::{
    compare::{CompareStep, Comparison, Likeness, Overlap},
    entry::Entry,
    inspect::{Inspected, Inspection},
    pace::Pace,
    replay::{Replay, ReplayStep},
    restore::{Restore, RestoreStep},
    session::Found,
    stop::Stop,
};

/// The topic in which Apache Kafka lists its remote segments. Only its plug-in can read those.
pub const KAFKA_METADATA_TOPIC: &str = "__remote_log_metadata";
