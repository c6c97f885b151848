//! Detects the encoding of a configuration file and decodes it.

use alloc::string::String;

use super::PropertiesError;

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// Windows-1252 for the bytes 0x80 to 0x9f. All other bytes are the same as in Latin-1.
const WINDOWS_1252: [char; 32] = [
    '€', '\u{81}', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', '\u{8d}', 'Ž', '\u{8f}',
    '\u{90}', '‘', '’', '“', '”', '•', '–', '—', '˜', '™', 'š', '›', 'œ', '\u{9d}', 'ž', 'Ÿ',
];

/// An encoding whose code units are wider than a byte.
#[derive(Clone, Copy)]
struct Wide {
    unit_bytes: usize,
    big_endian: bool,
}

impl Wide {
    /// Detects the encoding by its byte order mark, or by the zero bytes of the first character.
    fn detect(bytes: &[u8]) -> Option<Self> {
        let (unit_bytes, big_endian) = match bytes {
            [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, 1..=0xff, ..] => (4, true),
            [0xff, 0xfe, 0, 0, ..] | [1..=0xff, 0, 0, 0, ..] => (4, false),
            [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => (2, true),
            [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => (2, false),
            _ => return None,
        };
        Some(Self {
            unit_bytes,
            big_endian,
        })
    }

    fn decode(self, bytes: &[u8]) -> Result<String, PropertiesError> {
        let push = |unit: u32, byte: &u8| unit << 8 | u32::from(*byte);
        let units = bytes.chunks(self.unit_bytes);
        let units = units.map(|unit| match self.big_endian {
            true => unit.iter().fold(0, push),
            false => unit.iter().rev().fold(0, push),
        });
        let (encoding, text): (_, Option<String>) = if self.unit_bytes == 2 {
            let units = units.filter_map(|unit| u16::try_from(unit).ok());
            let text = char::decode_utf16(units).map(Result::ok).collect();
            ("UTF-16", text)
        } else {
            ("UTF-32", units.map(char::from_u32).collect())
        };
        text.filter(|_| bytes.len().is_multiple_of(self.unit_bytes) && !has_ascii_entry(bytes))
            .ok_or(PropertiesError::InvalidEncoding { encoding })
    }
}

/// Whether the bytes contain the end of an ASCII key and its `=`. A shell's `>>` appends such a
/// line to a UTF-16 file, where it would decode to CJK characters without an error.
fn has_ascii_entry(bytes: &[u8]) -> bool {
    let is_key_byte = |byte: &u8| byte.is_ascii_lowercase() || *byte == b'.';
    let mut windows = bytes.windows(8);
    windows.any(|window| window[7] == b'=' && window[..7].iter().all(is_key_byte))
}

/// Decodes a configuration file and removes its byte order mark.
///
/// UTF-16 and UTF-32 are detected with or without a byte order mark. In any other file, a line is
/// UTF-8 if it is valid as such, and Windows-1252 otherwise.
pub fn decode(bytes: &[u8]) -> Result<String, PropertiesError> {
    decode_with(bytes, |line, text| match core::str::from_utf8(line) {
        Ok(line) => text.push_str(line),
        Err(_) => text.extend(line.iter().map(|&byte| match byte {
            0x80..=0x9f => WINDOWS_1252[usize::from(byte - 0x80)],
            _ => char::from(byte),
        })),
    })
}

/// As [`decode`], but every line of a file that is not UTF-16 or UTF-32 is Latin-1.
pub(super) fn decode_latin1(bytes: &[u8]) -> Result<String, PropertiesError> {
    decode_with(bytes, |line, text| {
        text.extend(line.iter().copied().map(char::from));
    })
}

fn decode_with(
    bytes: &[u8],
    decode_line: impl Fn(&[u8], &mut String),
) -> Result<String, PropertiesError> {
    let mut text = String::new();
    if let Some(wide) = Wide::detect(bytes) {
        text = wide.decode(bytes)?;
    } else {
        let bytes = bytes.strip_prefix(UTF8_BOM).unwrap_or(bytes);
        for line in bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
            decode_line(line, &mut text);
        }
    }
    if let Some((before, _)) = text.split_once('\0') {
        let line_ends = before.matches(['\n', '\r']).count() - before.matches("\r\n").count();
        return Err(PropertiesError::NulCharacter {
            line: line_ends + 1,
        });
    }
    Ok(text.trim_start_matches('\u{feff}').into())
}

#[cfg(test)]
mod tests {
    use alloc::{format, vec::Vec};

    use super::*;

    const TEXT: &str = "# Größe 注文 😀\r\nlog.dirs=/däta\r\n";

    fn utf16le(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn every_unicode_encoding_decodes_with_and_without_a_byte_order_mark() {
        for text in [TEXT.into(), format!("\u{feff}{TEXT}")] {
            let code_points = || text.chars().map(u32::from);
            let files: [Vec<u8>; 5] = [
                text.clone().into_bytes(),
                utf16le(&text),
                text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                code_points().flat_map(u32::to_le_bytes).collect(),
                code_points().flat_map(u32::to_be_bytes).collect(),
            ];
            for file in files {
                assert_eq!(decode(&file).as_deref(), Ok(TEXT), "{file:x?}");
            }
        }
    }

    #[test]
    fn a_windows_1252_line_does_not_change_how_other_lines_decode() {
        let file = b"# \x93Gr\xf6\xdfe\x94 \x80\ra=\xc3\xa4";
        assert_eq!(decode(file).unwrap(), "# “Größe” €\ra=ä");
        assert_eq!(
            decode_latin1(file).unwrap(),
            "# \u{93}Größe\u{94} \u{80}\ra=Ã¤"
        );
    }

    #[test]
    fn a_truncated_or_mixed_file_is_rejected() {
        let invalid = Err(PropertiesError::InvalidEncoding { encoding: "UTF-16" });
        let wide = utf16le(TEXT);
        assert_eq!(decode(&wide[..wide.len() - 1]), invalid);
        assert_eq!(decode(&[&wide[..], b"\x3d\xd8"].concat()), invalid);
        assert_eq!(decode(&[&wide[..], b"node.id=2\n"].concat()), invalid);
        assert_eq!(
            decode(&[TEXT.as_bytes(), &wide].concat()),
            Err(PropertiesError::NulCharacter { line: 3 })
        );
    }
}
