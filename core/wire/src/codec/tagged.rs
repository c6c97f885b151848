//! Tagged fields (KIP-482): optional fields at the end of a struct. Each has a tag and a length, so
//! a decoder can preserve unknown fields and forward them.

use alloc::vec::Vec;

use bytes::Bytes;

use super::encoder::TagStart;
use super::{DecodeError, Decoder, EncodeError, Encoder};

/// A tagged field that the schema does not define.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawTaggedField {
    /// The tag, unique within its struct.
    pub tag: u32,
    /// The encoded value, without its length prefix.
    pub data: Bytes,
}

impl Decoder {
    /// Reads the number of tagged fields that follow.
    pub fn tag_count(&mut self) -> Result<usize, DecodeError> {
        let at = self.position();
        let count = self.uvarint()? as usize;
        let remaining = self.remaining();
        // Each field needs at least one byte for its tag and one for its length.
        if count > remaining / 2 {
            return Err(DecodeError::ArrayTooLong {
                at,
                count,
                min_size: 2,
                remaining,
            });
        }
        if count > 0 {
            self.count_entries(count)?;
        }
        Ok(count)
    }

    /// Starts reading a tagged field. Returns its tag, and the limit to pass to
    /// [`Decoder::end_tag`].
    pub fn begin_tag(&mut self) -> Result<(u32, usize), DecodeError> {
        let tag = self.uvarint()?;
        let length = self.uvarint()? as usize;
        Ok((tag, self.enter(length)?))
    }

    /// Finishes a tagged field. Fails if part of it is unread.
    pub fn end_tag(&mut self, end: usize) -> Result<(), DecodeError> {
        self.leave(end)
    }

    /// Finishes the current tagged field by appending its raw bytes to `fields`.
    pub fn unknown_tag(
        &mut self,
        tag: u32,
        end: usize,
        fields: &mut Vec<RawTaggedField>,
    ) -> Result<(), DecodeError> {
        self.charge(size_of::<RawTaggedField>())?;
        let data = self.rest();
        fields.push(RawTaggedField { tag, data });
        self.leave(end)
    }

    /// Reads the tagged fields of a struct that has no known tags.
    pub fn unknown_tags(&mut self, fields: &mut Vec<RawTaggedField>) -> Result<(), DecodeError> {
        for _ in 0..self.tag_count()? {
            let (tag, end) = self.begin_tag()?;
            self.unknown_tag(tag, end, fields)?;
        }
        Ok(())
    }
}

/// The unknown tagged fields of a struct that have not been written yet.
#[derive(Debug)]
pub struct RestOfTags<'a> {
    fields: &'a [RawTaggedField],
    previous: Option<u32>,
}

impl Encoder {
    /// Writes the number of tagged fields: `known` plus the unknown `fields`.
    pub fn begin_tags<'a>(
        &mut self,
        known: usize,
        fields: &'a [RawTaggedField],
    ) -> Result<RestOfTags<'a>, EncodeError> {
        self.uvarint((known + fields.len()) as u32);
        Ok(RestOfTags {
            fields,
            previous: None,
        })
    }

    /// Starts a known field, after writing all unknown fields with lower tags.
    pub fn begin_tag(
        &mut self,
        tag: u32,
        rest: &mut RestOfTags<'_>,
    ) -> Result<TagStart, EncodeError> {
        self.tags_below(rest, |next| next < tag)?;
        check_order(rest, tag)?;
        self.uvarint(tag);
        Ok(self.start())
    }

    /// Finishes a known field by inserting its length.
    pub fn end_tag(&mut self, start: TagStart) -> Result<(), EncodeError> {
        self.insert_length(start);
        Ok(())
    }

    /// Writes the remaining unknown fields.
    pub fn rest_of_tags(&mut self, mut rest: RestOfTags<'_>) -> Result<(), EncodeError> {
        self.tags_below(&mut rest, |_| true)
    }

    /// Writes the tagged fields of a struct that has no known tags.
    pub fn unknown_tags(&mut self, fields: &[RawTaggedField]) -> Result<(), EncodeError> {
        let rest = self.begin_tags(0, fields)?;
        self.rest_of_tags(rest)
    }

    fn tags_below(
        &mut self,
        rest: &mut RestOfTags<'_>,
        below: impl Fn(u32) -> bool,
    ) -> Result<(), EncodeError> {
        while let [field, others @ ..] = rest.fields {
            if !below(field.tag) {
                break;
            }
            check_order(rest, field.tag)?;
            rest.fields = others;
            self.uvarint(field.tag);
            self.length_of_tag(field.data.len())?;
            self.put_bytes(&field.data);
        }
        Ok(())
    }

    fn length_of_tag(&mut self, length: usize) -> Result<(), EncodeError> {
        let short = u32::try_from(length).map_err(|_| EncodeError::TooLong {
            field: "unknown_tagged_fields",
            length,
            max: u32::MAX as usize,
        })?;
        self.uvarint(short);
        Ok(())
    }
}

/// Rejects a tag that is not greater than the previous one.
fn check_order(rest: &mut RestOfTags<'_>, tag: u32) -> Result<(), EncodeError> {
    if let Some(previous) = rest.previous.filter(|&previous| previous >= tag) {
        return Err(EncodeError::TagOrder { tag, previous });
    }
    rest.previous = Some(tag);
    Ok(())
}
