//! Stores the fields that a released struct lacks at the end of its unknown tagged fields. See
//! "Additions to released types" in `schema/README.md`.

use alloc::vec::Vec;

use super::{DecodeError, Decoder, EncodeError, Encoder, RawTaggedField};

/// The tag of a struct's first field. Kafka's tags are positive 32-bit integers.
const FIRST_TAG: u32 = u32::MAX - 0xff;

/// Decodes the field at `index`. `None` if it has its default value.
pub(crate) fn get<T>(
    fields: &[RawTaggedField],
    index: u32,
    read: impl FnOnce(&mut Decoder) -> Result<T, DecodeError>,
) -> Option<T> {
    let field = fields.iter().rfind(|it| it.tag == FIRST_TAG + index)?;
    read(&mut Decoder::new(field.data.clone())).ok()
}

/// Replaces the field at `index`. A default value is not stored, so equal structs compare equal.
pub(crate) fn set(
    fields: &mut Vec<RawTaggedField>,
    index: u32,
    differs: bool,
    write: impl FnOnce(&mut Encoder) -> Result<(), EncodeError>,
) -> Result<(), EncodeError> {
    let tag = FIRST_TAG + index;
    fields.retain(|it| it.tag != tag);
    if differs {
        let mut encoder = Encoder::new();
        write(&mut encoder)?;
        let data = encoder.finish().into_bytes();
        let at = fields.partition_point(|it| it.tag < tag);
        fields.insert(at, RawTaggedField { tag, data });
    }
    Ok(())
}

/// Drops the reserved tags, which a peer must not be able to set.
pub(crate) fn clear(fields: &mut Vec<RawTaggedField>) {
    fields.retain(|it| it.tag < FIRST_TAG);
}

/// The fields that are encoded as tagged fields.
pub(crate) fn others(fields: &[RawTaggedField]) -> Vec<RawTaggedField> {
    let others = fields.iter().filter(|it| it.tag < FIRST_TAG);
    others.cloned().collect()
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::{Message, messages::ApiVersionsRequest};

    #[test]
    fn added_field_is_sent_in_its_place_and_only_in_its_versions() {
        let request = ApiVersionsRequest::default().with_node_id(7);
        let request = request.with_cluster_id(Some("c".into())).unwrap();
        let bytes = request.to_bytes(5).unwrap();
        assert_eq!(&bytes[..], b"\x01\x01\x02c\0\0\0\x07\0");
        assert_eq!(&request.to_bytes(4).unwrap()[..], b"\x01\x01\0");
        let read = ApiVersionsRequest::decode_exact(bytes, 5).unwrap();
        assert_eq!((read.node_id(), read.cluster_id()), (7, Some("c".into())));
        let reset = read.with_node_id(-1).with_cluster_id(None).unwrap();
        assert_eq!(reset, ApiVersionsRequest::default());
        assert_eq!(ApiVersionsRequest::MAX_VERSION, 4);
    }

    #[test]
    fn peer_cannot_set_an_added_field_with_its_tag() {
        let mut encoder = Encoder::new();
        encoder.put_bytes(&bytes::Bytes::from_static(b"\x01\x01"));
        let forged = ApiVersionsRequest::default().with_node_id(7);
        encoder.unknown_tags(&forged.unknown_tagged_fields).unwrap();
        let read = ApiVersionsRequest::decode_exact(encoder.finish().into_bytes(), 4).unwrap();
        assert_eq!((read.node_id(), read.unknown_tagged_fields), (-1, vec![]));
    }
}
