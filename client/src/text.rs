//! Makes untrusted text safe to print in a terminal or a log.

use std::{borrow::Cow, ffi::OsString, io::IsTerminal};

/// Replaces every character that can move the cursor, start a line or reorder text with a visible
/// escape: `\n`, `\r`, `\t`, or `\u{1b}` for the others.
///
/// These are the C0 and C1 control characters, DEL, the Unicode line and paragraph separators, and
/// the bidirectional controls. All other text is unchanged, including backslashes, so escaping
/// twice gives the same result as escaping once. The result is for display and cannot be decoded.
///
/// ```
/// use ottla_client::text::escape;
///
/// assert_eq!(escape("a\nb\x1b[2J"), r"a\nb\u{1b}[2J");
/// assert_eq!(escape("größe 注文"), "größe 注文");
/// ```
#[must_use]
pub fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for character in text.chars() {
        if needs_escape(character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    Cow::Owned(escaped)
}

/// Whether [`escape`] replaces this character.
#[must_use]
pub fn needs_escape(character: char) -> bool {
    let is_separator = matches!(character, '\u{2028}' | '\u{2029}');
    let is_bidi_control = matches!(
        character,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    character.is_control() || is_separator || is_bidi_control
}

/// The program's arguments, escaped. An argument parser quotes an invalid argument in its error,
/// so a program that fails to parse its arguments gets a safe error by parsing these instead.
pub fn escaped_args() -> impl Iterator<Item = OsString> {
    std::env::args_os().map(|argument| match escape(&argument.to_string_lossy()) {
        Cow::Owned(escaped) => escaped.into(),
        Cow::Borrowed(_) => argument.clone(),
    })
}

/// Whether colour codes may be written to `stream`: it is a terminal, and `NO_COLOR` is not set.
#[must_use]
pub fn allows_color(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_become_visible() {
        let cases = [
            ("a\nb\r\tc", r"a\nb\r\tc"),
            ("\0\x07\x1b[31m\x7f", r"\u{0}\u{7}\u{1b}[31m\u{7f}"),
            ("\u{85}\u{9b}2J", r"\u{85}\u{9b}2J"),
            ("\u{2028}\u{2029}", r"\u{2028}\u{2029}"),
            ("\u{202e}abc\u{2066}", r"\u{202e}abc\u{2066}"),
        ];
        for (text, expected) in cases {
            assert_eq!(escape(text), expected);
            assert_eq!(escape(expected), expected);
        }
    }

    #[test]
    fn other_text_is_borrowed_unchanged() {
        for text in ["", r#"C:\dir "x" 'y'"#, "größe 注文 שלום", "👩\u{200d}💻"] {
            assert!(matches!(escape(text), Cow::Borrowed(same) if same == text));
        }
    }
}
