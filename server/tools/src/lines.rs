//! Splits the input of `ottla produce` into lines of bounded length.

use std::io::{self, BufRead, Read as _};

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// How the input is split.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// LF ends a line. All other bytes belong to the line.
    Bytes,
    /// LF, CRLF or CR ends a line, as in Kafka's console producer. A UTF-8 BOM is dropped.
    Text,
}

/// Why the next line cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum LineError {
    /// The rest of the line is left unread.
    #[error("the line is too long")]
    TooLong,
    #[error("standard input is UTF-16, and --text reads UTF-8")]
    Utf16,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads lines.
pub(super) struct Lines<R> {
    input: R,
    mode: Mode,
    bytes_max: usize,
    number: u64,
    /// The previous line ended with CR, so an LF that follows is part of that line ending.
    after_cr: bool,
}

impl<R: BufRead> Lines<R> {
    pub(super) fn new(input: R, mode: Mode, bytes_max: usize) -> Self {
        Self {
            input,
            mode,
            bytes_max,
            number: 0,
            after_cr: false,
        }
    }

    /// The number of the line that was read last, from 1.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Replaces `line` with the next line, without its ending. False at the end of the input.
    pub(super) fn read(&mut self, line: &mut Vec<u8>) -> Result<bool, LineError> {
        line.clear();
        self.number += 1;
        let is_terminated = match self.mode {
            Mode::Bytes => {
                let mut input = self.input.by_ref().take(self.bytes_max as u64 + 1);
                input.read_until(b'\n', line)?;
                line.pop_if(|last| *last == b'\n').is_some()
            }
            Mode::Text => self.read_text(line)?,
        };
        if self.mode == Mode::Text && self.number == 1 {
            if is_utf16(line) {
                return Err(LineError::Utf16);
            }
            if line.starts_with(UTF8_BOM) {
                line.drain(..UTF8_BOM.len());
            }
        }
        if line.len() > self.bytes_max {
            return Err(LineError::TooLong);
        }
        Ok(is_terminated || !line.is_empty())
    }

    /// Reads until a line ending, or until the line is too long. Whether there was a line ending.
    fn read_text(&mut self, line: &mut Vec<u8>) -> io::Result<bool> {
        while line.len() <= self.bytes_max + UTF8_BOM.len() {
            let buffer = match self.input.fill_buf() {
                Ok([]) => break,
                Ok(buffer) => buffer,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            if std::mem::take(&mut self.after_cr) && buffer[0] == b'\n' {
                self.input.consume(1);
                continue;
            }
            let end = buffer.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
            let len = end.unwrap_or(buffer.len());
            line.extend_from_slice(&buffer[..len]);
            self.after_cr = buffer.get(len) == Some(&b'\r');
            self.input.consume(len + usize::from(end.is_some()));
            if end.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Whether a first line is UTF-16: it has a BOM, or it begins with ASCII in two bytes each.
fn is_utf16(line: &[u8]) -> bool {
    let is_ascii = |byte: u8| byte.is_ascii_graphic() || byte == b' ';
    match *line {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => true,
        [first, 0, second, 0, ..] | [0, first, 0, second, ..] => {
            is_ascii(first) && is_ascii(second)
        }
        _ => false,
    }
}

/// Finds input that [`Mode::Bytes`] keeps although the user probably does not mean it as data.
#[derive(Debug, Default)]
pub(super) struct Warnings {
    has_warned_of_cr: bool,
    has_warned_of_blank: bool,
}

impl Warnings {
    /// Calls `warn` with a message and a hint, once for each kind of input.
    pub(super) fn check(&mut self, number: u64, line: &[u8], mut warn: impl FnMut(&str, &str)) {
        if number == 1 && is_utf16(line) {
            warn(
                "standard input looks like UTF-16; it is split at LF bytes and sent unconverted",
                "convert it with `iconv -f UTF-16 -t UTF-8`, and use --text",
            );
            // Other warnings would only be consequences of the encoding.
            (self.has_warned_of_cr, self.has_warned_of_blank) = (true, true);
        }
        if number == 1 && line.starts_with(UTF8_BOM) {
            warn(
                "line 1 begins with a UTF-8 byte order mark (BOM), which is kept in the record",
                "--text drops the BOM",
            );
        }
        if line.ends_with(b"\r") && !std::mem::replace(&mut self.has_warned_of_cr, true) {
            warn(
                &format!("line {number} ends with CR (CRLF), and the CR is kept in the record"),
                "--text ends lines at CRLF and CR too, as Kafka's console producer does",
            );
        }
        if is_blank(line) && !std::mem::replace(&mut self.has_warned_of_blank, true) {
            warn(
                &format!("line {number} is blank and is sent as a record"),
                "--skip-blank-lines skips it; --text alone sends it, as Kafka's console producer does",
            );
        }
    }
}

/// Whether a line has nothing but its line ending.
pub(super) fn is_blank(line: &[u8]) -> bool {
    matches!(line, b"" | b"\r")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(input: &[u8], mode: Mode, bytes_max: usize) -> Result<Vec<Vec<u8>>, LineError> {
        // A buffer of one byte puts a boundary inside every CRLF and BOM.
        let mut lines = Lines::new(io::BufReader::with_capacity(1, input), mode, bytes_max);
        let (mut all, mut line) = (Vec::new(), Vec::new());
        while lines.read(&mut line)? {
            all.push(line.clone());
        }
        Ok(all)
    }

    #[test]
    fn text_mode_ends_lines_at_lf_crlf_and_cr() {
        let input = b"\xef\xbb\xbfa\r\nb\rc\n\r\n\r\rd\xff\r\n";
        let expected: [&[u8]; 7] = [b"a", b"b", b"c", b"", b"", b"", b"d\xff"];
        assert_eq!(split(input, Mode::Text, 2).unwrap(), expected);
        assert!(split(UTF8_BOM, Mode::Text, 2).unwrap().is_empty());
    }

    #[test]
    fn a_line_may_be_as_long_as_the_limit_and_endless_input_is_not_read_to_its_end() {
        for mode in [Mode::Bytes, Mode::Text] {
            assert_eq!(split(b"abc\ndef", mode, 3).unwrap(), [b"abc", b"def"]);
            assert!(matches!(split(b"abcd\n", mode, 3), Err(LineError::TooLong)));
            let mut endless = Lines::new(io::BufReader::new(io::repeat(b'x')), mode, 100_000);
            let read = endless.read(&mut Vec::new());
            assert!(matches!(read, Err(LineError::TooLong)));
        }
    }

    #[test]
    fn text_mode_rejects_utf16_with_and_without_a_bom() {
        for input in [&b"\xff\xfea\0"[..], b"\xfe\xff\0a", b"a\0b\0", b"\0a\0b"] {
            assert!(matches!(split(input, Mode::Text, 9), Err(LineError::Utf16)));
        }
    }
}
