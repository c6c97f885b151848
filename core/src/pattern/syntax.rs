//! Parses RE2's syntax as Kafka's library, RE2/J, reads it. Rust's syntax differs in its braces,
//! escapes and classes, so only its tree is used.

use alloc::{boxed::Box, collections::BTreeSet, vec, vec::Vec};
use core::mem;

use regex_syntax::hir::{Hir, Look, Repetition};

use super::PatternError::{self, Limit, Syntax};
use crate::limits::PATTERN_DEPTH_MAX;

/// RE2's largest count in `x{n,m}`.
const REPETITIONS_MAX: u32 = 1000;

pub(super) type Parsed<T> = Result<T, PatternError>;

#[derive(Clone, Copy, Default)]
pub(super) struct Flags {
    pub(super) ignores_case: bool,
    is_multiline: bool,
    dot_has_newline: bool,
}

/// An expression, and the depth of its tree.
type Node = (Hir, usize);

/// An open parenthesis, or the whole pattern.
#[derive(Default)]
struct Group {
    outer_flags: Flags,
    branches: Vec<Node>,
    /// The current branch.
    items: Vec<Node>,
}

impl Group {
    fn end_branch(&mut self) -> Parsed<()> {
        self.branches
            .push(combine(mem::take(&mut self.items), Hir::concat)?);
        Ok(())
    }

    fn close(mut self) -> Parsed<Node> {
        self.end_branch()?;
        combine(self.branches, Hir::alternation)
    }

    fn repeat(&mut self, (min, max): (u32, Option<u32>)) -> Parsed<()> {
        if !(min..=REPETITIONS_MAX).contains(&max.unwrap_or(min)) {
            return Err(Syntax("a repetition count is invalid"));
        }
        let (sub, depth) = self
            .items
            .pop()
            .ok_or(Syntax("a repetition has no operand"))?;
        let repetition = Repetition {
            min,
            max,
            greedy: true,
            sub: Box::new(sub),
        };
        self.items
            .push(node(Hir::repetition(repetition), depth + 1)?);
        Ok(())
    }
}

fn node(hir: Hir, depth: usize) -> Parsed<Node> {
    (depth <= PATTERN_DEPTH_MAX)
        .then_some((hir, depth))
        .ok_or(Limit(PATTERN_DEPTH_MAX, "nested operators"))
}

fn combine(nodes: Vec<Node>, operator: fn(Vec<Hir>) -> Hir) -> Parsed<Node> {
    let depth = nodes.iter().map(|it| it.1).max().unwrap_or(0) + usize::from(nodes.len() > 1);
    node(operator(nodes.into_iter().map(|it| it.0).collect()), depth)
}

#[derive(Default)]
pub(super) struct Parser<'a> {
    pub(super) rest: &'a str,
    pub(super) flags: Flags,
    /// Whether the result needs to be right only for ASCII names.
    pub(super) is_ascii: bool,
    /// The bytes of all classes, and the characters whose case was folded.
    pub(super) class_cost: usize,
    group: Group,
    outer: Vec<Group>,
    names: BTreeSet<&'a str>,
}

/// The tree of a pattern, anchored at both ends.
pub(super) fn parse(pattern: &str, is_ascii: bool) -> Parsed<Hir> {
    let mut parser = Parser {
        rest: pattern,
        is_ascii,
        ..Parser::default()
    };
    let mut follows_repetition = false;
    while !parser.rest.is_empty() {
        let counts = parser.repetition();
        match counts {
            Some(_) if follows_repetition => return Err(Syntax("a repetition is repeated")),
            Some(counts) => parser.group.repeat(counts)?,
            None => parser.token()?,
        }
        follows_repetition = counts.is_some();
    }
    if !parser.outer.is_empty() {
        return Err(Syntax("a parenthesis is not closed"));
    }
    let (hir, _) = parser.group.close()?;
    Ok(Hir::concat(vec![
        Hir::look(Look::Start),
        hir,
        Hir::look(Look::End),
    ]))
}

/// A decimal number without leading zeros, and the text after it.
fn count(text: &str) -> Option<(u32, &str)> {
    let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    matches!(digits.as_bytes(), [_] | [b'1'..=b'9', ..])
        .then(|| (digits.parse().unwrap_or(u32::MAX), rest))
}

impl<'a> Parser<'a> {
    pub(super) fn eat(&mut self, prefix: &str) -> bool {
        self.rest
            .strip_prefix(prefix)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    pub(super) fn next_char(&mut self) -> Parsed<char> {
        let next = self
            .rest
            .chars()
            .next()
            .ok_or(Syntax("it ends too early"))?;
        self.rest = &self.rest[next.len_utf8()..];
        Ok(next)
    }

    /// Returns the text before `end`, and continues after it.
    pub(super) fn until(&mut self, end: &str) -> Parsed<&'a str> {
        let (text, rest) = self
            .rest
            .split_once(end)
            .ok_or(Syntax("a bracket is not closed"))?;
        self.rest = rest;
        Ok(text)
    }

    /// Reads a repetition operator. A brace that starts none is a literal.
    fn repetition(&mut self) -> Option<(u32, Option<u32>)> {
        let (counts, rest) = match self.rest.split_at_checked(1)? {
            ("*", rest) => ((0, None), rest),
            ("+", rest) => ((1, None), rest),
            ("?", rest) => ((0, Some(1)), rest),
            ("{", rest) => {
                let (min, rest) = count(rest)?;
                let (max, rest) = match rest.strip_prefix(',') {
                    None => (Some(min), rest),
                    Some(rest) => count(rest).map_or((None, rest), |(max, rest)| (Some(max), rest)),
                };
                ((min, max), rest.strip_prefix('}')?)
            }
            _ => return None,
        };
        // Greed does not change whether a whole name matches.
        self.rest = rest.strip_prefix('?').unwrap_or(rest);
        Some(counts)
    }

    fn token(&mut self) -> Parsed<()> {
        let hir = match self.next_char()? {
            '(' => return self.open(),
            ')' => return self.close(),
            '|' => return self.group.end_branch(),
            '^' if self.flags.is_multiline => Hir::look(Look::StartLF),
            '$' if self.flags.is_multiline => Hir::look(Look::EndLF),
            '^' => Hir::look(Look::Start),
            '$' => Hir::look(Look::End),
            '.' => self.dot(self.flags.dot_has_newline),
            '[' => self.bracketed()?,
            '\\' if self.eat("A") => Hir::look(Look::Start),
            '\\' if self.eat("z") => Hir::look(Look::End),
            '\\' if self.eat("b") => Hir::look(Look::WordAscii),
            '\\' if self.eat("B") => Hir::look(Look::WordAsciiNegate),
            '\\' if self.eat("Q") => return self.quotation(),
            '\\' => self.escape()?,
            other => self.literal(other.into())?,
        };
        self.group.items.push((hir, 0));
        Ok(())
    }

    fn quotation(&mut self) -> Parsed<()> {
        while !self.rest.is_empty() && !self.eat(r"\E") {
            let next = self.next_char()?;
            let hir = self.literal(next.into())?;
            self.group.items.push((hir, 0));
        }
        Ok(())
    }

    fn open(&mut self) -> Parsed<()> {
        let outer_flags = self.flags;
        if self.eat("?P<") || self.eat("?<") {
            let name = self.until(">")?;
            let is_word = name
                .bytes()
                .all(|it| it.is_ascii_alphanumeric() || it == b'_');
            if name.is_empty() || !is_word || !self.names.insert(name) {
                return Err(Syntax("a group name is invalid or repeated"));
            }
        } else if self.eat("?") && self.set_flags()? == ')' {
            return Ok(());
        }
        let inner = Group {
            outer_flags,
            ..Group::default()
        };
        self.outer.push(mem::replace(&mut self.group, inner));
        Ok(())
    }

    /// Returns the character that ends the flags.
    fn set_flags(&mut self) -> Parsed<char> {
        let mut value = true;
        loop {
            match self.next_char()? {
                'i' => self.flags.ignores_case = value,
                'm' => self.flags.is_multiline = value,
                's' => self.flags.dot_has_newline = value,
                'U' => {}
                '-' if value && !self.rest.starts_with([':', ')']) => value = false,
                end @ (':' | ')') => return Ok(end),
                _ => return Err(Syntax("it has look-around or an unknown flag")),
            }
        }
    }

    fn close(&mut self) -> Parsed<()> {
        let outer = self
            .outer
            .pop()
            .ok_or(Syntax("a parenthesis is not opened"))?;
        let inner = mem::replace(&mut self.group, outer);
        self.flags = inner.outer_flags;
        self.group.items.push(inner.close()?);
        Ok(())
    }
}
