//! Type and version prefixes of metadata records and coordinator records.
//!
//! A metadata record is `uvarint 1, uvarint type, uvarint version, body` (KIP-631). A coordinator
//! record's key starts with a two-byte record type, and the key's body always has version 0. The
//! value starts with its version, and its type is given by the key.

use bytes::Bytes;

use crate::codec::added;
use crate::metadata::{MetadataRecord, NoOpRecord, UnregisterControllerRecord};
use crate::{DecodeError, Decoder, EncodeError, Encoder, Message};

/// The only frame version of metadata records.
pub const METADATA_FRAME_VERSION: u32 = 1;

/// A metadata record that is newer than the variants of [`MetadataRecord`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum AddedRecord {
    /// `UnregisterControllerRecord`
    UnregisterController(UnregisterControllerRecord),
}

impl From<UnregisterControllerRecord> for MetadataRecord {
    fn from(record: UnregisterControllerRecord) -> Self {
        let mut holder = NoOpRecord::default();
        // No release of Kafka has tagged fields in this record, and the id always encodes.
        let _ = added::set(&mut holder.unknown_tagged_fields, 0, true, |e| {
            e.i32(record.controller_id);
            Ok(())
        });
        Self::NoOp(holder)
    }
}

impl MetadataRecord {
    /// The record that this one holds, if it is a `NoOp` that stands for a newer type. Such a
    /// record is decoded from, and encoded as, that type.
    pub fn added(&self) -> Option<AddedRecord> {
        let Self::NoOp(holder) = self else {
            return None;
        };
        let record = UnregisterControllerRecord {
            controller_id: added::get(&holder.unknown_tagged_fields, 0, Decoder::i32)?,
            ..Default::default()
        };
        Some(AddedRecord::UnregisterController(record))
    }

    /// Decodes a framed record and returns it with its version. Rejects trailing bytes.
    pub fn decode(bytes: Bytes) -> Result<(Self, i16), DecodeError> {
        let mut d = Decoder::new(bytes);
        let got = d.uvarint()?;
        if got != METADATA_FRAME_VERSION {
            return Err(DecodeError::FrameVersion {
                expected: METADATA_FRAME_VERSION,
                got,
            });
        }
        let api_key = read_varint_i16(&mut d)?;
        let version = read_varint_i16(&mut d)?;
        let record = match api_key {
            UnregisterControllerRecord::KEY => {
                UnregisterControllerRecord::decode(&mut d, version)?.into()
            }
            NoOpRecord::KEY => {
                let mut record = NoOpRecord::decode(&mut d, version)?;
                added::clear(&mut record.unknown_tagged_fields);
                record.into()
            }
            _ => Self::read_body(&mut d, api_key, version)?,
        };
        d.finish()?;
        Ok((record, version))
    }

    /// Encodes the record in `version`, including its frame.
    pub fn encode(&self, e: &mut Encoder, version: i16) -> Result<(), EncodeError> {
        e.uvarint(METADATA_FRAME_VERSION);
        let mut types = |api_key: i16| {
            e.uvarint(u32::from(api_key as u16));
            e.uvarint(u32::from(version as u16));
        };
        if let Some(AddedRecord::UnregisterController(record)) = self.added() {
            types(UnregisterControllerRecord::KEY);
            return record.encode(e, version);
        }
        types(self.api_key());
        self.write_body(e, version)
    }

    /// Encodes the framed record into a new buffer.
    pub fn to_bytes(&self, version: i16) -> Result<Bytes, EncodeError> {
        let mut e = Encoder::new();
        self.encode(&mut e, version)?;
        Ok(e.finish().into_bytes())
    }
}

fn read_varint_i16(d: &mut Decoder) -> Result<i16, DecodeError> {
    let at = d.position();
    i16::try_from(d.uvarint()?).map_err(|_| DecodeError::Varint { at })
}

macro_rules! coordinator {
    ($($module:ident),*) => {$(
        impl crate::$module::CoordinatorKey {
            /// Decodes a record key. Rejects trailing bytes.
            pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
                let mut d = Decoder::new(bytes);
                let record_type = d.i16()?;
                let key = Self::read_body(&mut d, record_type, 0)?;
                d.finish()?;
                Ok(key)
            }

            /// Encodes the key and its type prefix into a new buffer.
            pub fn to_bytes(&self) -> Result<Bytes, EncodeError> {
                let mut e = Encoder::new();
                e.i16(self.record_type());
                self.write_body(&mut e, 0)?;
                Ok(e.finish().into_bytes())
            }
        }

        impl crate::$module::CoordinatorValue {
            /// Decodes the value of a record whose key has `record_type`. Also returns the value's
            /// version.
            pub fn decode(record_type: i16, bytes: Bytes) -> Result<(Self, i16), DecodeError> {
                let mut d = Decoder::new(bytes);
                let version = d.i16()?;
                let value = Self::read_body(&mut d, record_type, version)?;
                d.finish()?;
                Ok((value, version))
            }

            /// Encodes the value and its version prefix into a new buffer.
            pub fn to_bytes(&self, version: i16) -> Result<Bytes, EncodeError> {
                let mut e = Encoder::new();
                e.i16(version);
                self.write_body(&mut e, version)?;
                Ok(e.finish().into_bytes())
            }
        }
    )*};
}
coordinator!(group, transaction, share);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_record_keeps_its_type_in_the_log() {
        let bytes = Bytes::from_static(b"\x01\x1d\0\0\0\0\x07\0");
        let (record, version) = MetadataRecord::decode(bytes.clone()).unwrap();
        let Some(AddedRecord::UnregisterController(added)) = record.added() else {
            panic!("{record:?}");
        };
        assert_eq!(added.controller_id, 7);
        assert_eq!(record.to_bytes(version), Ok(bytes));
        assert_eq!(MetadataRecord::from(NoOpRecord::default()).added(), None);
    }
}
