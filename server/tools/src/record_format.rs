//! The format strings of `ottla consume --format`, with the fields of kcat and rpk.

use std::{
    io::{self, Write},
    str::Chars,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use ottla_client::{consumer::ConsumerRecord, text::escape};

use super::units;

/// An output stream. `escapes` is set for a terminal.
pub(super) struct Sink<W> {
    pub(super) out: W,
    pub(super) escapes: bool,
}

impl<W: Write> Sink<W> {
    /// Writes untrusted bytes. When escaped, bytes that are not UTF-8 become `\xff`.
    pub(super) fn data(&mut self, bytes: &[u8]) -> io::Result<()> {
        if !self.escapes {
            return self.out.write_all(bytes);
        }
        bytes.utf8_chunks().try_for_each(|chunk| {
            let (text, invalid) = (escape(chunk.valid()), chunk.invalid().escape_ascii());
            write!(self.out, "{text}{invalid}")
        })
    }
}

/// A parsed format string.
#[derive(Debug)]
pub(super) struct Format {
    parts: Vec<Part>,
    /// Printed for a null key, value or header.
    null: String,
}

#[derive(Debug)]
enum Part {
    Literal(Vec<u8>),
    Topic,
    Partition,
    Offset,
    LeaderEpoch,
    Timestamp,
    IsoTime,
    Key(Encoding),
    Value(Encoding),
    KeySize,
    ValueSize,
    Headers,
    /// The value of the last header with this key.
    Header(String),
}

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Raw,
    Hex,
    Base64,
}

impl Format {
    pub(super) fn parse(text: &str, null: &str) -> Result<Self, String> {
        let (mut parts, mut chars) = (Vec::new(), text.chars());
        while let Some(next) = chars.next() {
            let part = match next {
                '%' => field(&mut chars)?,
                '\\' => Part::Literal(vec![escaped_byte(&mut chars)?]),
                other => Part::Literal(other.to_string().into_bytes()),
            };
            match (parts.last_mut(), part) {
                (Some(Part::Literal(last)), Part::Literal(more)) => last.extend(more),
                (_, part) => parts.push(part),
            }
        }
        let null = null.to_owned();
        Ok(Self { parts, null })
    }

    pub(super) fn write(
        &self,
        sink: &mut Sink<impl Write>,
        record: &ConsumerRecord,
    ) -> io::Result<()> {
        let size = |bytes: &Option<Bytes>| bytes.as_ref().map_or(-1, |it| it.len() as i64);
        self.parts.iter().try_for_each(|part| match part {
            Part::Literal(bytes) => sink.out.write_all(bytes),
            Part::Topic => sink.data(record.topic.as_bytes()),
            Part::Partition => write!(sink.out, "{}", record.partition),
            Part::Offset => write!(sink.out, "{}", record.offset),
            Part::LeaderEpoch => write!(sink.out, "{}", record.leader_epoch),
            Part::Timestamp => write!(sink.out, "{}", record.timestamp),
            Part::IsoTime => write!(sink.out, "{}", units::iso(record.timestamp)),
            Part::Key(encoding) => self.nullable(sink, record.key.as_deref(), *encoding),
            Part::Value(encoding) => self.nullable(sink, record.value.as_deref(), *encoding),
            Part::KeySize => write!(sink.out, "{}", size(&record.key)),
            Part::ValueSize => write!(sink.out, "{}", size(&record.value)),
            Part::Headers => (0..).zip(&record.headers).try_for_each(|(index, header)| {
                sink.out.write_all(if index > 0 { b"," } else { b"" })?;
                sink.data(header.key.as_bytes())?;
                sink.out.write_all(b":")?;
                self.nullable(sink, header.value.as_deref(), Encoding::Raw)
            }),
            Part::Header(key) => {
                let header = record.headers.iter().rfind(|it| it.key.as_str() == key);
                let value = header.and_then(|header| header.value.as_deref());
                self.nullable(sink, value, Encoding::Raw)
            }
        })
    }

    fn nullable(
        &self,
        sink: &mut Sink<impl Write>,
        bytes: Option<&[u8]>,
        encoding: Encoding,
    ) -> io::Result<()> {
        match (bytes, encoding) {
            (None, _) => sink.data(self.null.as_bytes()),
            (Some(bytes), Encoding::Raw) => sink.data(bytes),
            (Some(bytes), Encoding::Base64) => sink.data(BASE64_STANDARD.encode(bytes).as_bytes()),
            (Some(bytes), Encoding::Hex) => {
                (bytes.iter()).try_for_each(|byte| write!(sink.out, "{byte:02x}"))
            }
        }
    }
}

/// Parses what follows a `%`.
fn field(chars: &mut Chars<'_>) -> Result<Part, String> {
    let letter = chars.next().ok_or("it ends with a lone %")?;
    if letter == '%' {
        return Ok(Part::Literal(vec![b'%']));
    }
    let mut variant = None;
    if let Some(rest) = chars.as_str().strip_prefix('{') {
        let closed = rest.split_once('}');
        let (inside, rest) = closed.ok_or(format!("%{letter}{{ has no closing }}"))?;
        (variant, *chars) = (Some(inside), rest.chars());
    }
    let encoding = match variant {
        None => Some(Encoding::Raw),
        Some("hex") => Some(Encoding::Hex),
        Some("base64") => Some(Encoding::Base64),
        Some(_) => None,
    };
    Ok(match (letter, variant, encoding) {
        ('t', None, _) => Part::Topic,
        ('p', None, _) => Part::Partition,
        ('o', None, _) => Part::Offset,
        ('e', None, _) => Part::LeaderEpoch,
        ('T' | 'd', None, _) => Part::Timestamp,
        ('T' | 'd', Some("iso"), _) => Part::IsoTime,
        ('k', _, Some(encoding)) => Part::Key(encoding),
        ('v' | 's', _, Some(encoding)) => Part::Value(encoding),
        ('K', None, _) => Part::KeySize,
        ('V' | 'S', None, _) => Part::ValueSize,
        ('h', None, _) => Part::Headers,
        ('h', Some(key), _) => Part::Header(key.to_owned()),
        (_, None, _) => return Err(format!("unknown field %{letter}")),
        (_, Some(variant), _) => return Err(format!("unknown field %{letter}{{{variant}}}")),
    })
}

/// Parses what follows a backslash.
fn escaped_byte(chars: &mut Chars<'_>) -> Result<u8, String> {
    match chars.next().ok_or("it ends with a lone backslash")? {
        'n' => Ok(b'\n'),
        'r' => Ok(b'\r'),
        't' => Ok(b'\t'),
        '\\' => Ok(b'\\'),
        'x' => {
            let mut digit = || chars.next()?.to_digit(16);
            let byte = digit()
                .zip(digit())
                .map(|(high, low)| (high * 16 + low) as u8);
            byte.ok_or_else(|| r"\x needs two hexadecimal digits".to_owned())
        }
        other => Err(format!("unknown escape \\{other}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_control_characters_and_invalid_bytes_escaped() {
        let mut sink = Sink {
            out: Vec::new(),
            escapes: true,
        };
        sink.data(b"\xc3\xa4\x1b[2J\n\x9b\xc2\x9b").unwrap();
        assert_eq!(sink.out, r"ä\u{1b}[2J\n\x9b\u{9b}".as_bytes());
    }

    #[test]
    fn malformed_format_strings_are_rejected() {
        for text in [
            "%",
            "%q",
            "%é",
            "%v{",
            "%v{rot13}",
            "%o{hex}",
            "\\",
            r"\q",
            r"\x4",
            r"\xg0",
        ] {
            assert!(Format::parse(text, "").is_err(), "{text}");
        }
    }
}
