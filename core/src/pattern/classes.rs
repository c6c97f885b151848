//! The parts of RE2's syntax that stand for one character: literals, escapes and classes.

use alloc::{format, string::ToString, vec::Vec};

use regex_syntax::{
    ast::ClassAsciiKind,
    hir::{Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind},
};

use super::{
    PatternError::{self, Syntax},
    TOO_LARGE,
    syntax::{Parsed, Parser},
};
use crate::limits::PATTERN_NFA_BYTES_MAX;

const INVALID_ESCAPE: PatternError = Syntax("an escape is invalid");
const UNKNOWN_CLASS: PatternError = Syntax("a character class is unknown");

/// ASCII, and the two other characters that are a case of an ASCII letter.
const FOLDING_TO_ASCII: [(char, char); 3] = [
    ('\0', '\x7f'),
    ('\u{17f}', '\u{17f}'),
    ('\u{212a}', '\u{212a}'),
];

fn class_of(ranges: &[(char, char)]) -> ClassUnicode {
    ClassUnicode::new(ranges.iter().map(|it| ClassUnicodeRange::new(it.0, it.1)))
}

/// A range of code points, without the surrogates.
fn range(first: u32, last: u32) -> ClassUnicode {
    let first = char::from_u32(first).unwrap_or('\u{e000}');
    let last = char::from_u32(last).unwrap_or('\u{d7ff}');
    class_of((first <= last).then_some((first, last)).as_slice())
}

/// Looks up a class that is written in Rust's syntax.
fn table(class: &str) -> Parsed<ClassUnicode> {
    match regex_syntax::parse(class).map(Hir::into_kind) {
        Ok(HirKind::Class(Class::Unicode(class))) => Ok(class),
        _ => Err(UNKNOWN_CLASS),
    }
}

/// A general category or a script.
fn unicode_table(name: &str) -> Parsed<ClassUnicode> {
    let is_name = name.starts_with(char::is_uppercase)
        && name
            .bytes()
            .all(|it| it.is_ascii_alphabetic() || it == b'_');
    match name {
        _ if !is_name => Err(UNKNOWN_CLASS),
        "Any" => Ok(range(0, char::MAX.into())),
        "Cs" => Ok(ClassUnicode::empty()),
        "Zl" => Ok(range(0x2028, 0x2028)),
        "Zp" => Ok(range(0x2029, 0x2029)),
        _ if name.len() <= 2 && name != "Yi" => table(&format!(r"\p{{gc={name}}}")),
        _ => table(&format!(r"\p{{sc={name}}}")),
    }
}

impl Parser<'_> {
    pub(super) fn literal(&mut self, code: u32) -> Parsed<Hir> {
        let class = self.folded(range(code, code), false)?;
        Ok(self.finish(class, false))
    }

    pub(super) fn dot(&self, has_newline: bool) -> Hir {
        self.finish(
            class_of((!has_newline).then_some(('\n', '\n')).as_slice()),
            true,
        )
    }

    /// Reads what follows a backslash.
    pub(super) fn escape(&mut self) -> Parsed<Hir> {
        match self.escaped_class()? {
            Some(class) => Ok(self.finish(class, false)),
            None => self.escaped_char().and_then(|code| self.literal(code)),
        }
    }

    /// Reads what follows `[`. The first item may be `]`.
    pub(super) fn bracketed(&mut self) -> Parsed<Hir> {
        let (is_negated, mut ranges) = (self.eat("^"), Vec::new());
        loop {
            ranges.extend_from_slice(self.item()?.ranges());
            if self.eat("]") {
                return Ok(self.finish(ClassUnicode::new(ranges), is_negated));
            }
        }
    }

    fn item(&mut self) -> Parsed<ClassUnicode> {
        let start = self.rest;
        if self.eat("[:") && start.contains(":]") {
            let (is_negated, name) = (self.eat("^"), self.until(":]")?);
            ClassAsciiKind::from_name(name).ok_or(UNKNOWN_CLASS)?;
            return self.folded(table(&format!("[[:{name}:]]"))?, is_negated);
        }
        self.rest = start;
        if self.eat("\\")
            && let Some(class) = self.escaped_class()?
        {
            return Ok(class);
        }
        self.rest = start;
        let first = self.class_char()?;
        let is_range = !self.rest.starts_with("-]") && self.eat("-");
        let last = if is_range { self.class_char()? } else { first };
        if last < first {
            return Err(Syntax("a character range is reversed"));
        }
        self.folded(range(first, last), false)
    }

    fn class_char(&mut self) -> Parsed<u32> {
        match self.next_char()? {
            '\\' => self.escaped_char(),
            other => Ok(other.into()),
        }
    }

    fn escaped_class(&mut self) -> Parsed<Option<ClassUnicode>> {
        let (start, letter) = (self.rest, self.next_char()?);
        let mut is_negated = letter.is_ascii_uppercase();
        let class = match letter.to_ascii_lowercase() {
            'd' => class_of(&[('0', '9')]),
            's' => class_of(&[('\t', '\n'), ('\x0c', '\r'), (' ', ' ')]),
            'w' => class_of(&[('0', '9'), ('A', 'Z'), ('_', '_'), ('a', 'z')]),
            'p' if self.eat("{") => {
                is_negated ^= self.eat("^");
                unicode_table(self.until("}")?)?
            }
            'p' => unicode_table(&self.next_char()?.to_string())?,
            _ => {
                self.rest = start;
                return Ok(None);
            }
        };
        self.folded(class, is_negated).map(Some)
    }

    fn escaped_char(&mut self) -> Parsed<u32> {
        let octal = self
            .rest
            .chars()
            .take(3)
            .take_while(|it| it.is_digit(8))
            .count();
        // A single other digit would be a back-reference.
        if octal > 1 || self.rest.starts_with('0') {
            return self.number(octal, 8);
        }
        Ok(match self.next_char()? {
            'x' if self.eat("{") => code_point(self.until("}")?, 16)?,
            'x' => self.number(2, 16)?,
            'a' => 0x07,
            't' => 0x09,
            'n' => 0x0a,
            'v' => 0x0b,
            'f' => 0x0c,
            'r' => 0x0d,
            other if other.is_ascii_alphanumeric() => return Err(INVALID_ESCAPE),
            other => other.into(),
        })
    }

    fn number(&mut self, len: usize, radix: u32) -> Parsed<u32> {
        let (digits, rest) = self.rest.split_at_checked(len).ok_or(INVALID_ESCAPE)?;
        self.rest = rest;
        code_point(digits, radix)
    }

    /// Applies the flag `i`, and then a negation.
    fn folded(&mut self, mut class: ClassUnicode, is_negated: bool) -> Parsed<ClassUnicode> {
        if self.is_ascii {
            class.intersect(&class_of(&FOLDING_TO_ASCII));
        }
        if self.flags.ignores_case {
            self.class_cost += class.iter().map(ClassUnicodeRange::len).sum::<usize>();
            class.case_fold_simple();
        }
        if is_negated {
            class.negate();
        }
        self.class_cost += size_of_val(class.ranges());
        (self.class_cost <= PATTERN_NFA_BYTES_MAX)
            .then_some(class)
            .ok_or(TOO_LARGE)
    }

    fn finish(&self, mut class: ClassUnicode, is_negated: bool) -> Hir {
        if is_negated {
            class.negate();
        }
        if self.is_ascii {
            class.intersect(&range(0, 0x7f));
        }
        // The copy does not have the capacity of a whole table.
        Hir::class(Class::Unicode(class.clone()))
    }
}

fn code_point(digits: &str, radix: u32) -> Parsed<u32> {
    let code = u32::from_str_radix(digits, radix).ok();
    code.filter(|it| *it <= u32::from(char::MAX) && !digits.starts_with('+'))
        .ok_or(INVALID_ESCAPE)
}
