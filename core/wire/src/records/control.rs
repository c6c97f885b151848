//! Control records: transaction markers and KRaft's internal records.
//!
//! A control record's key is a two-byte version and a two-byte type. The value of a transaction
//! marker (KIP-98) has a version prefix. KRaft records (KIP-595, KIP-630, KIP-853) carry the
//! version as their first field instead. Readers skip unknown types.

use bytes::{Bytes, BytesMut};

use super::{BatchBuilder, BuildError};
use crate::raft::{
    KRaftVersionRecord, LeaderChangeMessage, SnapshotFooterRecord, SnapshotHeaderRecord,
    VotersRecord,
};
use crate::transaction::EndTxnMarker;
use crate::{DecodeError, Decoder, EncodeError, Encoder, Message};

/// The types of control records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(i16)]
pub enum ControlRecordType {
    /// A transaction was aborted.
    Abort = 0,
    /// A transaction was committed.
    Commit = 1,
    /// A new leader of the metadata quorum starts its epoch.
    LeaderChange = 2,
    /// The first record of a snapshot.
    SnapshotHeader = 3,
    /// The last record of a snapshot.
    SnapshotFooter = 4,
    /// Sets `kraft.version` from this offset.
    KRaftVersion = 5,
    /// Sets the voter set from this offset.
    KRaftVoters = 6,
}

impl ControlRecordType {
    const ALL: [ControlRecordType; 7] = [
        ControlRecordType::Abort,
        ControlRecordType::Commit,
        ControlRecordType::LeaderChange,
        ControlRecordType::SnapshotHeader,
        ControlRecordType::SnapshotFooter,
        ControlRecordType::KRaftVersion,
        ControlRecordType::KRaftVoters,
    ];

    /// Returns the type with this ID, or `None` for an unknown type, which readers skip.
    pub fn from_code(code: i16) -> Option<Self> {
        Self::ALL.get(usize::try_from(code).ok()?).copied()
    }

    /// Parses the type from a control record's key. Returns `Ok(None)` for an unknown type.
    pub fn of_key(key: &[u8]) -> Result<Option<Self>, ControlError> {
        let [v1, v2, t1, t2, ..] = *key else {
            return Err(ControlError::ShortKey { length: key.len() });
        };
        let version = i16::from_be_bytes([v1, v2]);
        if version < 0 {
            return Err(ControlError::KeyVersion { version });
        }
        Ok(Self::from_code(i16::from_be_bytes([t1, t2])))
    }

    /// The key of a control record of this type.
    pub fn key(self) -> [u8; 4] {
        let [t1, t2] = (self as i16).to_be_bytes();
        [0, 0, t1, t2]
    }
}

/// Why a control record could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    /// The record has no key, or one too short for a version and a type.
    #[error("control record key has {length} bytes; the minimum is 4")]
    ShortKey {
        /// Length of the key in bytes.
        length: usize,
    },
    /// The version of the key is negative.
    #[error("control record key has invalid version {version}")]
    KeyVersion {
        /// The version in the key.
        version: i16,
    },
    /// The value cannot be read.
    #[error("invalid control record value: {0}")]
    Value(#[from] DecodeError),
}

/// A control record of a known type.
#[derive(Clone, Debug, PartialEq)]
pub enum ControlRecord {
    /// A transaction was aborted.
    Abort(EndTxnMarker),
    /// A transaction was committed.
    Commit(EndTxnMarker),
    /// A new leader of the metadata quorum starts its epoch.
    LeaderChange(LeaderChangeMessage),
    /// The first record of a snapshot.
    SnapshotHeader(SnapshotHeaderRecord),
    /// The last record of a snapshot.
    SnapshotFooter(SnapshotFooterRecord),
    /// Sets `kraft.version` from this offset.
    KRaftVersion(KRaftVersionRecord),
    /// Sets the voter set from this offset.
    KRaftVoters(VotersRecord),
}

impl ControlRecord {
    /// The type that goes into the record's key.
    pub fn record_type(&self) -> ControlRecordType {
        match self {
            ControlRecord::Abort(_) => ControlRecordType::Abort,
            ControlRecord::Commit(_) => ControlRecordType::Commit,
            ControlRecord::LeaderChange(_) => ControlRecordType::LeaderChange,
            ControlRecord::SnapshotHeader(_) => ControlRecordType::SnapshotHeader,
            ControlRecord::SnapshotFooter(_) => ControlRecordType::SnapshotFooter,
            ControlRecord::KRaftVersion(_) => ControlRecordType::KRaftVersion,
            ControlRecord::KRaftVoters(_) => ControlRecordType::KRaftVoters,
        }
    }

    /// Decodes a record of a control batch. Returns `Ok(None)` for an unknown type.
    pub fn decode(key: &[u8], value: Bytes) -> Result<Option<Self>, ControlError> {
        let Some(record_type) = ControlRecordType::of_key(key)? else {
            return Ok(None);
        };
        let version = value
            .first_chunk()
            .map_or(0, |&two| i16::from_be_bytes(two));
        let mut d = Decoder::new(value);
        // Newer versions only append fields. A newer value is therefore decoded as the latest known
        // version, and trailing bytes are ignored.
        Ok(Some(match record_type {
            ControlRecordType::Abort => ControlRecord::Abort(marker(&mut d)?),
            ControlRecordType::Commit => ControlRecord::Commit(marker(&mut d)?),
            ControlRecordType::LeaderChange => ControlRecord::LeaderChange(body(&mut d, version)?),
            ControlRecordType::SnapshotHeader => {
                ControlRecord::SnapshotHeader(body(&mut d, version)?)
            }
            ControlRecordType::SnapshotFooter => {
                ControlRecord::SnapshotFooter(body(&mut d, version)?)
            }
            ControlRecordType::KRaftVersion => ControlRecord::KRaftVersion(body(&mut d, version)?),
            ControlRecordType::KRaftVoters => ControlRecord::KRaftVoters(body(&mut d, version)?),
        }))
    }

    /// Encodes the value. A KRaft record is encoded in the version that its `version` field gives.
    pub fn value(&self) -> Result<Bytes, EncodeError> {
        match self {
            ControlRecord::Abort(marker) | ControlRecord::Commit(marker) => {
                let mut e = Encoder::with_buffer(BytesMut::with_capacity(6));
                e.i16(EndTxnMarker::MAX_VERSION);
                marker.encode(&mut e, EndTxnMarker::MAX_VERSION)?;
                Ok(e.finish().into_bytes())
            }
            ControlRecord::LeaderChange(m) => m.to_bytes(m.version),
            ControlRecord::SnapshotHeader(m) => m.to_bytes(m.version),
            ControlRecord::SnapshotFooter(m) => m.to_bytes(m.version),
            ControlRecord::KRaftVersion(m) => m.to_bytes(m.version),
            ControlRecord::KRaftVoters(m) => m.to_bytes(m.version),
        }
    }
}

fn marker(d: &mut Decoder) -> Result<EndTxnMarker, DecodeError> {
    let version = d.i16()?;
    EndTxnMarker::decode(d, version.min(EndTxnMarker::MAX_VERSION))
}

fn body<M: Message>(d: &mut Decoder, version: i16) -> Result<M, DecodeError> {
    M::decode(d, version.min(M::MAX_VERSION))
}

impl BatchBuilder {
    /// Appends a control record, and sets the batch's control flag.
    pub fn push_control(
        &mut self,
        timestamp: i64,
        record: &ControlRecord,
    ) -> Result<(), ControlBuildError> {
        let value = record.value()?;
        self.push(timestamp, Some(&record.record_type().key()), Some(&value))?;
        self.make_control();
        Ok(())
    }
}

/// The reason that a control record cannot be appended to a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControlBuildError {
    /// The record's value cannot be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeError),
    /// The batch builder rejects the record.
    #[error(transparent)]
    Build(#[from] BuildError),
}
