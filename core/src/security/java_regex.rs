//! The subset of `java.util.regex` that principal rules and client metrics use. Matching takes
//! linear time, so look-around and back-references in patterns are rejected.

use alloc::{format, string::String};

use regex_automata::{
    Input,
    nfa::thompson::{self, WhichCaptures, pikevm::PikeVM},
    util::captures::Captures,
};

use super::RuleError;
use crate::limits::REGEX_BYTES_MAX;

/// Java's predefined classes are ASCII only. The last four are its POSIX classes with other names.
const CLASSES: [(&str, &str); 14] = [
    ("d", "[0-9]"),
    ("D", "[^0-9]"),
    ("w", "[[:word:]]"),
    ("W", "[[:^word:]]"),
    ("s", "[[:space:]]"),
    ("S", "[[:^space:]]"),
    ("b", r"(?-u:\b)"),
    ("<", "<"),
    (">", ">"),
    ("p{Digit}", "[0-9]"),
    ("p{Alpha}", "[[:alpha:]]"),
    ("p{Alnum}", "[[:alnum:]]"),
    ("p{Lower}", "[a-z]"),
    ("p{Upper}", "[A-Z]"),
];

#[derive(Clone, Debug)]
pub(crate) struct JavaRegex {
    search: PikeVM,
    whole: PikeVM,
}

impl JavaRegex {
    pub(crate) fn new(pattern: &str) -> Result<Self, RuleError> {
        let compile = |pattern: &str, captures| {
            let limit = thompson::Config::new().nfa_size_limit(Some(REGEX_BYTES_MAX));
            let built = PikeVM::builder()
                .thompson(limit.which_captures(captures))
                .build(pattern);
            built.map_err(|_| RuleError::Pattern)
        };
        let pattern = translate(pattern);
        Ok(Self {
            search: compile(&pattern, WhichCaptures::All)?,
            // A search needs memory for each group in each state.
            whole: compile(&format!(r"\A(?:{pattern})\z"), WhichCaptures::Implicit)?,
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.search.get_nfa().memory_usage() + self.whole.get_nfa().memory_usage()
    }

    /// `Matcher.matches`: whether the pattern matches all of `text`.
    pub(crate) fn matches(&self, text: &str) -> bool {
        self.whole.is_match(&mut self.whole.create_cache(), text)
    }

    /// `Matcher.replaceAll`, or `replaceFirst` unless `is_global`.
    pub(super) fn replace(&self, text: &str, replacement: &str, is_global: bool) -> String {
        let (mut cache, mut groups) = (self.search.create_cache(), self.search.create_captures());
        let (mut result, mut copied, mut from) = (String::new(), 0, 0);
        while from <= text.len() {
            let input = Input::new(text).range(from..);
            self.search.search(&mut cache, &input, &mut groups);
            let Some(found) = groups.get_match() else {
                break;
            };
            result.push_str(&text[copied..found.start()]);
            expand(replacement, text, &groups, &mut result);
            copied = found.end();
            if !is_global {
                break;
            }
            let next = text[copied..].chars().next().map_or(1, char::len_utf8);
            from = copied + if found.is_empty() { next } else { 0 };
        }
        result + &text[copied..]
    }
}

/// Rewrites the escapes that differ between Java's syntax and Rust's.
fn translate(pattern: &str) -> String {
    let (mut result, mut rest) = (String::new(), pattern);
    while let Some((before, escaped)) = rest.split_once('\\') {
        result.push_str(before);
        if let Some((name, class)) = CLASSES.iter().find(|(name, _)| escaped.starts_with(name)) {
            result.push_str(class);
            rest = &escaped[name.len()..];
        } else if let Some(quoted) = escaped.strip_prefix('Q') {
            let literal;
            (literal, rest) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
            result.extend(literal.chars().map(|c| format!(r"\x{{{:x}}}", c as u32)));
        } else {
            let mut chars = escaped.chars();
            result.push('\\');
            result.extend(chars.next());
            rest = chars.as_str();
        }
    }
    result + rest
}

/// Appends a replacement, with `$1` and `${name}` expanded. A reference to a group that does not
/// exist stays text, as in Kafka's `SslPrincipalMapper`.
fn expand(replacement: &str, text: &str, groups: &Captures, result: &mut String) {
    let mut chars = replacement.chars();
    while let Some(next) = chars.next() {
        match (next, reference(chars.as_str(), groups)) {
            ('\\', _) => result.extend(chars.next()),
            ('$', Some((group, rest))) => {
                result.push_str(groups.get_group(group).map_or("", |span| &text[span]));
                chars = rest.chars();
            }
            _ => result.push(next),
        }
    }
}

/// The group that `text` starts with, and the text after it. The longest valid number counts.
fn reference<'a>(text: &'a str, groups: &Captures) -> Option<(usize, &'a str)> {
    if let Some((name, rest)) = text.strip_prefix('{').and_then(|it| it.split_once('}')) {
        return Some((groups.group_info().to_index(groups.pattern()?, name)?, rest));
    }
    let digits = text.bytes().take(4).take_while(u8::is_ascii_digit).count();
    (1..=digits).rev().find_map(|len| {
        let group = text[..len].parse().ok()?;
        (group < groups.group_len()).then(|| (group, &text[len..]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacement_follows_java() {
        for (pattern, text, replacement, expected) in [
            ("^(a)(b)$", "ab", r"$2$1$12\$1$3", "baa2$1$3"),
            ("(?<x>a+)", "baab", "[${x}]", "b[aa]b"),
            // Java also matches the empty string after the first match.
            (".*", "é", "x", "xx"),
            (r"\Qa.\E\/", "a./ab/", "", "ab/"),
            (r"[\w-]+", "é-a", "x", "éx"),
            (r"(?i)cn=\p{Alpha}", "CN=a", "x", "x"),
        ] {
            let regex = JavaRegex::new(pattern).unwrap();
            assert_eq!(
                regex.replace(text, replacement, true),
                expected,
                "{pattern}"
            );
        }
    }

    #[test]
    fn alternative_that_matches_the_whole_text_counts() {
        let regex = JavaRegex::new("a|ab").unwrap();
        assert!(regex.matches("ab") && !regex.matches("abc"));
        for unsupported in ["(?=a)", r"(a)\1", "(a{999}){999}", "a)(b"] {
            assert!(JavaRegex::new(unsupported).is_err(), "{unsupported}");
        }
    }
}
