//! Arrays and nested structs.

use alloc::vec::Vec;

use super::{DecodeError, Decoder, EncodeError, Encoder};
use crate::{Str, Uuid};

/// The codec of a generated struct, top-level or nested.
pub trait Struct: Sized {
    /// The struct's name in Kafka's schema.
    const STRUCT_NAME: &'static str;
    /// The first version, and the minimum encoded size in bytes for each version from that one.
    const MIN_SIZES: (i16, &'static [u16]);
    /// Decodes the struct. `version` must be a valid version of the message.
    fn read(d: &mut Decoder, version: i16) -> Result<Self, DecodeError>;
    /// Encodes the struct. `version` must be a valid version of the message.
    fn write(&self, e: &mut Encoder, version: i16) -> Result<(), EncodeError>;
}

/// A type that can be an array element.
pub trait Element: Sized {
    /// The minimum encoded size of an element in bytes; at least 1.
    fn min_size(flex: bool, version: i16) -> usize;
    /// Decodes one element. `flex` selects compact lengths.
    fn read(d: &mut Decoder, flex: bool, version: i16) -> Result<Self, DecodeError>;
    /// Encodes one element. `flex` selects compact lengths, and `at` names the field in errors.
    fn write(
        &self,
        e: &mut Encoder,
        flex: bool,
        version: i16,
        at: &'static str,
    ) -> Result<(), EncodeError>;
}

impl<T: Struct> Element for T {
    fn min_size(_flex: bool, version: i16) -> usize {
        let (first, sizes) = T::MIN_SIZES;
        let index = usize::try_from(version - first).unwrap_or_default();
        sizes.get(index).map_or(1, |&size| usize::from(size).max(1))
    }
    fn read(d: &mut Decoder, _flex: bool, version: i16) -> Result<Self, DecodeError> {
        Struct::read(d, version)
    }
    fn write(
        &self,
        e: &mut Encoder,
        _flex: bool,
        version: i16,
        _at: &'static str,
    ) -> Result<(), EncodeError> {
        Struct::write(self, e, version)
    }
}

impl Element for Str {
    fn min_size(flex: bool, _version: i16) -> usize {
        if flex { 1 } else { 2 }
    }
    fn read(d: &mut Decoder, flex: bool, _version: i16) -> Result<Self, DecodeError> {
        d.str(flex)
    }
    fn write(
        &self,
        e: &mut Encoder,
        flex: bool,
        _version: i16,
        at: &'static str,
    ) -> Result<(), EncodeError> {
        e.str(flex, self, at)
    }
}

macro_rules! fixed_elements {
    ($($type:ty: $method:ident, $size:literal;)*) => {$(
        impl Element for $type {
            fn min_size(_flex: bool, _version: i16) -> usize {
                $size
            }
            fn read(d: &mut Decoder, _flex: bool, _version: i16) -> Result<Self, DecodeError> {
                d.$method()
            }
            fn write(
                &self,
                e: &mut Encoder,
                _flex: bool,
                _version: i16,
                _at: &'static str,
            ) -> Result<(), EncodeError> {
                e.$method(*self);
                Ok(())
            }
        }
    )*};
}

fixed_elements! {
    i8: i8, 1;
    i16: i16, 2;
    i32: i32, 4;
    i64: i64, 8;
    Uuid: uuid, 16;
}

impl Decoder {
    /// Reads a non-nullable array.
    pub fn array<T: Element>(&mut self, flex: bool, version: i16) -> Result<Vec<T>, DecodeError> {
        Ok(self.opt_array(flex, false, version)?.unwrap_or_default())
    }

    /// Reads an array. Null is an error unless `nullable` is set.
    pub fn opt_array<T: Element>(
        &mut self,
        flex: bool,
        nullable: bool,
        version: i16,
    ) -> Result<Option<Vec<T>>, DecodeError> {
        let Some(count) = self.length(flex, false)? else {
            self.null(nullable)?;
            return Ok(None);
        };
        let (at, min_size, remaining) = (
            self.position(),
            T::min_size(flex, version),
            self.remaining(),
        );
        if count > remaining / min_size {
            return Err(DecodeError::ArrayTooLong {
                at,
                count,
                min_size,
                remaining,
            });
        }
        self.count_entries(count)?;
        self.charge(count.saturating_mul(size_of::<T>()))?;
        let mut elements = Vec::with_capacity(count);
        let name_len = self.name_len;
        for _ in 0..count {
            elements.push(T::read(self, flex, version)?);
            self.name_len = name_len;
        }
        Ok(Some(elements))
    }

    /// Reads a struct. If `nullable` is set, a marker byte precedes it and is negative for null.
    pub fn opt_struct<T: Struct>(
        &mut self,
        nullable: bool,
        version: i16,
    ) -> Result<Option<T>, DecodeError> {
        if nullable && self.i8()? < 0 {
            return Ok(None);
        }
        T::read(self, version).map(Some)
    }

    /// Reads a struct in a tagged field. If `nullable` is set, a marker precedes it and is zero for
    /// null.
    pub fn opt_tagged_struct<T: Struct>(
        &mut self,
        nullable: bool,
        version: i16,
    ) -> Result<Option<T>, DecodeError> {
        if nullable && self.uvarint()? == 0 {
            return Ok(None);
        }
        T::read(self, version).map(Some)
    }
}

impl Encoder {
    /// Writes a non-nullable array.
    pub fn array<T: Element>(
        &mut self,
        flex: bool,
        elements: &[T],
        version: i16,
        at: &'static str,
    ) -> Result<(), EncodeError> {
        self.length(flex, false, elements.len(), at)?;
        elements
            .iter()
            .try_for_each(|element| element.write(self, flex, version, at))
    }

    /// Writes an array. `None` is an error unless `nullable` is set.
    pub fn opt_array<T: Element>(
        &mut self,
        flex: bool,
        nullable: bool,
        elements: Option<&[T]>,
        version: i16,
        at: &'static str,
    ) -> Result<(), EncodeError> {
        match elements {
            Some(elements) => self.array(flex, elements, version, at),
            None => self.null(flex, false, nullable, at),
        }
    }

    /// Writes a struct. If `nullable` is set, a marker byte comes first: 1, or `null_marker` for
    /// null.
    pub fn opt_struct<T: Struct>(
        &mut self,
        nullable: bool,
        null_marker: i8,
        value: Option<&T>,
        version: i16,
        at: &'static str,
    ) -> Result<(), EncodeError> {
        match value {
            Some(value) => {
                if nullable {
                    self.i8(1);
                }
                value.write(self, version)
            }
            None if nullable => {
                self.i8(null_marker);
                Ok(())
            }
            None => Err(EncodeError::Null { field: at }),
        }
    }
}
