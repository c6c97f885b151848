//! Splits Rust source into token trees, without its comments, literals and test code.
//!
//! The strings of a `serde` attribute are read as code, because they name functions and types.

/// A token and the line on which it starts.
#[derive(Debug)]
pub(super) struct Token<'a> {
    /// A word, `::`, one punctuation character, or the opening bracket of a group.
    pub(super) text: &'a str,
    pub(super) line: usize,
    /// The contents of a group.
    pub(super) children: Vec<Token<'a>>,
}

/// The tokens of `source`, except those under `#[cfg(test)]`.
pub(super) fn production_tokens(source: &str) -> Vec<Token<'_>> {
    Lexer {
        rest: source,
        line: 1,
    }
    .group(false)
}

/// The text of the token at `index`; empty after the last token.
pub(super) fn text_at<'a>(tokens: &[Token<'a>], index: usize) -> &'a str {
    tokens.get(index).map_or("", |token| token.text)
}

struct Lexer<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> Lexer<'a> {
    /// Reads up to the bracket that closes the current group, or to the end of the source.
    fn group(&mut self, in_serde: bool) -> Vec<Token<'a>> {
        let mut tokens: Vec<Token<'a>> = Vec::new();
        while let Some(first) = self.rest.chars().next() {
            if let Some(len) = ignored_len(self.rest) {
                let (line, text) = (self.line, self.take(len));
                if in_serde && text.starts_with(['"', 'r']) {
                    let rest = text.trim_start_matches('r').trim_matches(['#', '"']);
                    tokens.extend(Lexer { rest, line }.group(false));
                }
                continue;
            }
            let len = match word_len(self.rest) {
                0 if self.rest.starts_with("::") => 2,
                0 => first.len_utf8(),
                len => len,
            };
            let (line, text) = (self.line, self.take(len));
            let follows_serde = tokens.last().is_some_and(|last| last.text == "serde");
            let children = match text {
                "(" | "[" | "{" => self.group(in_serde || follows_serde),
                ")" | "]" | "}" => break,
                _ => Vec::new(),
            };
            tokens.push(Token {
                text,
                line,
                children,
            });
        }
        remove_test_items(&mut tokens);
        tokens
    }

    fn take(&mut self, len: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(len);
        self.rest = rest;
        self.line += taken.matches('\n').count();
        taken
    }
}

fn word_len(text: &str) -> usize {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    end.unwrap_or(text.len())
}

/// The length of the white space, comment, string or character literal that `text` starts with.
fn ignored_len(text: &str) -> Option<usize> {
    let through = |from: usize, end: &str| {
        let found = text.get(from..).and_then(|rest| rest.find(end));
        found.map_or(text.len(), |at| from + at + end.len())
    };
    let word = word_len(text);
    if ["r", "br", "cr"].contains(&&text[..word]) {
        let hashes = text[word..].bytes().take_while(|&c| c == b'#').count();
        let is_raw_string = text[word + hashes..].starts_with('"');
        let end = format!("\"{}", "#".repeat(hashes));
        return is_raw_string.then(|| through(word + hashes + 1, &end));
    }
    let mut chars = text.chars();
    match (chars.next()?, chars.next(), chars.next()) {
        (space, ..) if space.is_whitespace() => Some(text.len() - text.trim_start().len()),
        ('/', Some('/'), _) => Some(through(0, "\n")),
        ('/', Some('*'), _) => Some(block_comment_len(text)),
        ('"', ..) => Some(string_len(text)),
        ('\'', Some('\\'), _) => Some(through(3, "'")),
        // A lifetime has no closing quote.
        ('\'', Some(c), Some('\'')) => Some(c.len_utf8() + 2),
        _ => None,
    }
}

/// Block comments nest.
fn block_comment_len(text: &str) -> usize {
    let (mut depth, mut at) = (1, 2);
    while depth > 0 && at < text.len() {
        (depth, at) = match text.as_bytes()[at..] {
            [b'/', b'*', ..] => (depth + 1, at + 2),
            [b'*', b'/', ..] => (depth - 1, at + 2),
            _ => (depth, at + 1),
        };
    }
    at
}

fn string_len(text: &str) -> usize {
    let mut chars = text.char_indices().skip(1);
    while let Some((at, c)) = chars.next() {
        match c {
            '"' => return at + 1,
            '\\' => _ = chars.next(),
            _ => {}
        }
    }
    text.len()
}

fn remove_test_items(tokens: &mut Vec<Token<'_>>) {
    while let Some(start) = tokens.windows(2).position(is_test_attribute) {
        let len = item_len(&tokens[start..]);
        tokens.drain(start..start + len);
    }
}

/// Whether the tokens are `#[cfg(test)]` or `#[cfg(all(test, ...))]`.
fn is_test_attribute(tokens: &[Token<'_>]) -> bool {
    let [hash, attribute] = tokens else {
        return false;
    };
    let [name, condition] = &attribute.children[..] else {
        return false;
    };
    let is_test = |token: &Token<'_>| token.text == "test";
    let requires_test = match &condition.children[..] {
        [all, conditions] if all.text == "all" => conditions.children.iter().any(is_test),
        [only] => is_test(only),
        _ => false,
    };
    (hash.text, name.text) == ("#", "cfg") && requires_test
}

/// The number of tokens in the item, field, statement or match arm that `tokens` starts with.
fn item_len(tokens: &[Token<'_>]) -> usize {
    // A comma ends a field, but not the generic parameters of an item.
    let mut is_item = false;
    let is_end = |token: &Token<'_>| {
        is_item |= ["fn", "impl", "struct", "enum", "trait", "type"].contains(&token.text);
        matches!(token.text, ";" | "{") || token.text == "," && !is_item
    };
    tokens
        .iter()
        .position(is_end)
        .map_or(tokens.len(), |end| end + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flat(tokens: &[Token<'_>]) -> String {
        let text = |token: &Token<'_>| format!("{} {}", token.text, flat(&token.children));
        tokens.iter().map(text).collect()
    }

    #[track_caller]
    fn assert_tokens(source: &str, expected: &str) {
        assert_eq!(flat(&production_tokens(source)).trim_end(), expected);
    }

    #[test]
    fn comments_are_ignored() {
        assert_tokens("a // b \"\nc /* d /* é */ e */ f /// g", "a c f");
    }

    #[test]
    fn strings_are_ignored() {
        assert_tokens(r#"a "b \" // c \\" d"#, "a d");
        assert_tokens(r###"a r"\" b br##"c "# d"## e r#type"###, "a b e r # type");
    }

    #[test]
    fn characters_are_ignored_but_not_the_code_between_lifetimes() {
        assert_tokens(r#"a '"' b '\'' c '}' d 'é' e '\u{7d}' f"#, "a b c d e f");
        assert_tokens("&'a b::C<'a>", "& ' a b :: C < ' a >");
    }

    #[test]
    fn unterminated_source_is_read_to_its_end() {
        for source in ["a \"b", "a /* b", "a r#\"b", "a '\\"] {
            assert_tokens(source, "a");
        }
    }

    #[test]
    fn test_items_and_fields_are_ignored() {
        assert_tokens("a; #[cfg(test)] mod tests { b } c", "a ; c");
        assert_tokens("#[cfg(test)] #[inline] fn f<A, B>() { b } c", "c");
        assert_tokens("#[cfg(all(test, unix))] use a::b; c", "c");
        assert_tokens("S { #[cfg(test)] a: A, b: B }", "S { b : B");
        assert_tokens("#[cfg(not(test))] a", "# [ cfg ( not ( test a");
    }

    #[test]
    fn lines_are_counted_inside_comments_and_strings() {
        let tokens = production_tokens("a /*\n*/ \"\n\" // \nb");
        assert_eq!((tokens[0].line, tokens[1].line), (1, 4));
    }
}
