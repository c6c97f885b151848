//! Variable-length integers. Each byte holds seven bits, least significant first, and its top bit
//! is set if another byte follows. Signed values are zigzag-encoded first, so that small negative
//! numbers are short.
//!
//! As in Kafka, decoding is strict: a varint has at most five bytes (ten for 64 bits), and must not
//! overflow its type.

/// Maximum encoded length of a 32-bit varint in bytes.
pub const MAX_LEN_32: usize = 5;
/// Maximum encoded length of a 64-bit varint in bytes.
pub const MAX_LEN_64: usize = 10;

/// Why a varint could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VarintError {
    /// The input ends in the middle of the varint.
    Short,
    /// The varint overflows its type.
    TooLong,
}

/// Reads an unsigned varint from the start of `bytes`. Returns its value and its encoded length.
#[inline(always)]
pub fn read_u32(bytes: &[u8]) -> Result<(u32, usize), VarintError> {
    match read_short(bytes) {
        Some(read) => Ok(read),
        None => {
            let (value, len) = read(bytes, MAX_LEN_32)?;
            Ok((u32::try_from(value).map_err(|_| VarintError::TooLong)?, len))
        }
    }
}

/// Reads a zigzag varint of 32 bits.
#[inline(always)]
pub fn read_i32(bytes: &[u8]) -> Result<(i32, usize), VarintError> {
    let (value, len) = read_u32(bytes)?;
    Ok(((value >> 1) as i32 ^ -((value & 1) as i32), len))
}

/// Reads a zigzag varint of 64 bits.
#[inline]
pub fn read_i64(bytes: &[u8]) -> Result<(i64, usize), VarintError> {
    let (value, len) = match read_short(bytes) {
        Some((value, len)) => (u64::from(value), len),
        None => read(bytes, MAX_LEN_64)?,
    };
    Ok(((value >> 1) as i64 ^ -((value & 1) as i64), len))
}

/// Fast path without a loop for one- and two-byte varints, which covers nearly all varints in
/// records.
#[inline]
fn read_short(bytes: &[u8]) -> Option<(u32, usize)> {
    match *bytes {
        [only, ..] if only < 0x80 => Some((u32::from(only), 1)),
        [first, last, ..] if last < 0x80 => {
            Some((u32::from(first & 0x7f) | u32::from(last) << 7, 2))
        }
        _ => None,
    }
}

#[cold]
fn read(bytes: &[u8], max_len: usize) -> Result<(u64, usize), VarintError> {
    let mut value: u64 = 0;
    for (i, &byte) in bytes.iter().take(max_len).enumerate() {
        let bits = u64::from(byte & 0x7f);
        if i == MAX_LEN_64 - 1 && bits > 1 {
            return Err(VarintError::TooLong);
        }
        value |= bits << (7 * i);
        if byte < 0x80 {
            return Ok((value, i + 1));
        }
    }
    Err(if bytes.len() < max_len {
        VarintError::Short
    } else {
        VarintError::TooLong
    })
}

/// Encodes an unsigned varint. Returns a buffer and the number of bytes used.
pub fn encode_u64(mut value: u64) -> ([u8; MAX_LEN_64], usize) {
    let mut bytes = [0; MAX_LEN_64];
    let mut len = 0;
    loop {
        bytes[len] = value as u8 & 0x7f;
        value >>= 7;
        len += 1;
        if value == 0 {
            return (bytes, len);
        }
        bytes[len - 1] |= 0x80;
    }
}

/// Zigzag-encodes a 64-bit number. A sign-extended 32-bit number gives the 32-bit encoding.
pub const fn zigzag(value: i64) -> u64 {
    (value << 1 ^ value >> 63) as u64
}

/// Encoded length of an unsigned varint in bytes.
pub const fn len_u64(value: u64) -> usize {
    let bits = 64 - (value | 1).leading_zeros() as usize;
    bits.div_ceil(7)
}

/// Encoded length of a zigzag varint in bytes.
pub const fn len_i64(value: i64) -> usize {
    len_u64(zigzag(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_width_round_trips() {
        for shift in 0..64 {
            for value in [
                1i64 << shift,
                (1i64 << shift).wrapping_sub(1),
                -(1i64 << shift.min(62)),
            ] {
                let (bytes, len) = encode_u64(zigzag(value));
                assert_eq!(read_i64(&bytes[..len]), Ok((value, len)));
                assert_eq!(len, len_i64(value));
                assert_eq!(read_i64(&bytes[..len - 1]), Err(VarintError::Short));
                if let Ok(value) = i32::try_from(value) {
                    assert_eq!(read_i32(&bytes[..len]), Ok((value, len)));
                }
            }
        }
    }

    #[test]
    fn varints_that_overflow_their_type_are_rejected() {
        assert_eq!(read_u32(&[0xff, 0xff, 0xff, 0xff, 0x0f]), Ok((u32::MAX, 5)));
        assert_eq!(
            read_u32(&[0xff, 0xff, 0xff, 0xff, 0x1f]),
            Err(VarintError::TooLong)
        );
        assert_eq!(read_u32(&[0x80; 6]), Err(VarintError::TooLong));
        assert_eq!(read_i64(&[0xff; 10]), Err(VarintError::TooLong));
        assert_eq!(read_i64(&[0x80; 9]), Err(VarintError::Short));
    }
}
