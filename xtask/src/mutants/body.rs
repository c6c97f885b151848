//! Finds the function that contains a piece of Rust source, by matching braces. The scanner skips
//! comments, strings and character literals, and parses nothing else.

use std::ops::Range;

/// Returns the byte range between the braces of the innermost function that contains `piece`.
/// Returns `None` if there is none, or if the function cannot have a second body. A `const fn`
/// cannot check the mutant switch at run time, and an `impl Trait` result must have a single type.
pub(super) fn around(source: &str, piece: &Range<usize>) -> Option<Range<usize>> {
    among(&bodies(source), piece)
}

/// Like [`around`], for a source that has been scanned.
pub(super) fn among(bodies: &[Body], piece: &Range<usize>) -> Option<Range<usize>> {
    let contains_piece =
        |body: &&Body| body.range.start <= piece.start && piece.end <= body.range.end;
    let innermost = bodies
        .iter()
        .filter(contains_piece)
        .min_by_key(|body| body.range.len())?;
    innermost.can_return.then(|| innermost.range.clone())
}

/// Whether `piece` is in the body of any function.
pub(super) fn is_in_function(source: &str, piece: &Range<usize>) -> bool {
    let contains = |body: &Body| body.range.start <= piece.start && piece.end <= body.range.end;
    bodies(source).iter().any(contains)
}

#[derive(Debug)]
pub(super) struct Body {
    range: Range<usize>,
    can_return: bool,
}

/// A bracket that the scanner has opened.
enum Open {
    /// A function body, which begins at `start`.
    Function { start: usize, can_return: bool },
    /// Any other bracket.
    Other,
}

pub(super) fn bodies(source: &str) -> Vec<Body> {
    let bytes = source.as_bytes();
    let (mut bodies, mut open) = (Vec::new(), Vec::new());
    // The position and nesting depth of the last `fn` whose body has not started.
    let mut signature: Option<(usize, usize)> = None;
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        if let Some(end) = skipped(source, at) {
            at = end;
            continue;
        }
        match byte {
            b'{' | b'(' | b'[' => {
                let begins = signature.take_if(|(_, depth)| byte == b'{' && *depth == open.len());
                open.push(match begins {
                    Some((from, _)) => Open::Function {
                        start: at + 1,
                        can_return: can_return(source, from, at),
                    },
                    None => Open::Other,
                });
            }
            b'}' | b')' | b']' => {
                if let Some(Open::Function { start, can_return }) = open.pop() {
                    let range = start..at;
                    bodies.push(Body { range, can_return });
                }
            }
            b';' if signature.is_some_and(|(_, depth)| depth == open.len()) => signature = None,
            b'a'..=b'z' | b'A'..=b'Z' | b'_' => {
                let word = word(bytes, at);
                // `fn(u8) -> u8` is a type.
                if &source[at..word] == "fn" && bytes.get(word) == Some(&b' ') {
                    signature = Some((at, open.len()));
                }
                at = word;
                continue;
            }
            _ => {}
        }
        at += 1;
    }
    bodies
}

fn can_return(source: &str, from: usize, to: usize) -> bool {
    let before = source[..from].trim_end();
    let signature = &source[from..to];
    // The arrow of a closure parameter is inside the parentheses.
    let is_outside = |at: &usize| {
        let count = |bracket| signature[..*at].matches(bracket).count();
        count('(') == count(')')
    };
    let mut arrows = signature.match_indices("->").map(|(at, _)| at);
    let result = arrows.find(is_outside).map(|at| &signature[at..]);
    !before.ends_with("const") && result.is_none_or(|result| !result.contains("impl "))
}

/// The end of a word that begins at `at`.
fn word(bytes: &[u8], at: usize) -> usize {
    let is_in = |byte: &&u8| byte.is_ascii_alphanumeric() || **byte == b'_';
    at + bytes[at..].iter().take_while(is_in).count()
}

/// Returns the end of the comment, string or character literal that starts at `at`, if any.
fn skipped(source: &str, at: usize) -> Option<usize> {
    let rest = &source[at..];
    let upto = |found: Option<usize>| Some(found.map_or(source.len(), |end| at + end));
    if rest.starts_with("//") {
        return upto(rest.find('\n'));
    }
    if rest.starts_with("/*") {
        return upto(rest.find("*/").map(|end| end + 2));
    }
    let follows_a_word = source[..at]
        .bytes()
        .next_back()
        .is_some_and(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let raw = rest.strip_prefix('b').unwrap_or(rest).strip_prefix('r');
    if let Some(raw) = raw.filter(|_| !follows_a_word) {
        let hashes = raw.len() - raw.trim_start_matches('#').len();
        if raw[hashes..].starts_with('"') {
            let end = format!("\"{}", "#".repeat(hashes));
            let begins = rest.len() - raw.len() + hashes + 1;
            return upto(rest[begins..].find(&end).map(|at| begins + at + end.len()));
        }
    }
    match rest.as_bytes() {
        [b'"', ..] => upto(closed(rest, b'"')),
        // A quote that does not start a character literal starts a lifetime.
        [b'\'', b'\\', ..] => upto(closed(rest, b'\'')),
        [b'\'', ..] => {
            let mut letters = rest.char_indices().skip(2);
            let (end, quote) = letters.next()?;
            (quote == '\'').then_some(at + end + 1)
        }
        _ => None,
    }
}

/// Returns the position after the next unescaped `quote`.
fn closed(text: &str, quote: u8) -> Option<usize> {
    let mut bytes = text.bytes().enumerate().skip(1);
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'\\' => drop(bytes.next()),
            byte if byte == quote => return Some(at + 1),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(source: &str) -> Option<&str> {
        let at = source.find("HERE").expect("it exists");
        around(source, &(at..at + 4)).map(|body| &source[body])
    }

    #[test]
    fn innermost_function_is_found_despite_braces_in_literals_and_comments() {
        let source = r##"
impl<T> A<T> where T: Fn(u8) -> u8 {
    fn other(&self) { 1 }
    async fn one<'a>(&'a self, f: fn(u8) -> u8) -> [u8; 2] {
        let x = ("}\"", '}', '\'', b'{', r#"}""#, "é"); // }
        /* } */ HERE; match x { _ => {} }
    }
}"##;
        let body = found(source).expect("the marker is in a function");
        assert!(body.starts_with("\n        let x") && body.ends_with("{} }\n    "));
        let nested = "fn a() { fn b() { HERE } b() }";
        assert_eq!(found(nested), Some(" HERE "));
    }

    #[test]
    fn constants_const_fns_and_impl_trait_functions_are_not_found() {
        for source in [
            "const A: u8 = HERE;",
            "trait B { fn a(&self); const C: [u8; 1] = { HERE }; }",
            "const fn a() -> u8 { HERE }",
            "fn a() -> impl Iterator<Item = u8> { HERE }",
        ] {
            assert_eq!(found(source), None, "{source}");
        }
        assert!(found("fn a(b: impl Fn()) { HERE }").is_some());
        assert!(found("fn a(b: impl Fn() -> u8, c: impl Fn()) -> u8 { HERE }").is_some());
    }
}
