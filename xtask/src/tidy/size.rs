//! Limits on the width of comments and the length of functions and files.

use super::{File, Finding};

const COMMENT_COLUMNS_MAX: usize = 100;
const FILE_LINES_MAX: usize = 800;
const FUNCTION_LINES_MAX: usize = 70;

/// The functions outside tests that exceed [`FUNCTION_LINES_MAX`], one `FILE NAME` a line. Remove
/// one when you split it; never add one.
const LONG_FUNCTIONS: &str = "xtask/src/tidy/long_functions.txt";

pub(super) fn check(files: &[File], findings: &mut Vec<Finding>) {
    let list = files.iter().find(|file| file.path == LONG_FUNCTIONS);
    let mut unused: Vec<_> = list
        .iter()
        .flat_map(|list| (1..).zip(list.text.lines()))
        .collect();
    for file in files.iter().filter(|file| file.path.ends_with(".rs")) {
        findings.extend(wide_comments(file));
        let lines = file.text.lines().count();
        if lines > FILE_LINES_MAX {
            let what = format!("{lines} lines: split the file (at most {FILE_LINES_MAX})");
            findings.push(file.finding(lines, what));
        }
        for (name, finding) in long_functions(file) {
            let entry = format!("{} {name}", file.path);
            match unused.iter().position(|(_, listed)| *listed == entry) {
                Some(index) => _ = unused.remove(index),
                None => findings.push(finding),
            }
        }
    }
    findings.extend(unused.into_iter().map(|(line, entry)| Finding {
        path: LONG_FUNCTIONS.to_owned(),
        line,
        what: format!("`{entry}` is not a long function: remove the line"),
    }));
}

/// Table rows cannot be wrapped, so they are exempt.
fn wide_comments(file: &File) -> impl Iterator<Item = Finding> {
    let is_wide = |line: &str| {
        let comment = line.trim_start().strip_prefix("//");
        let text = comment.map(|text| text.trim_start_matches(['/', '!', ' ']));
        text.is_some_and(|text| !text.starts_with('|'))
            && line.chars().count() > COMMENT_COLUMNS_MAX
    };
    let lines = (1..).zip(file.text.lines());
    lines
        .filter(move |(_, line)| is_wide(line))
        .map(|(line, _)| {
            file.finding(
                line,
                format!("wrap comments at {COMMENT_COLUMNS_MAX} columns"),
            )
        })
}

/// The name of each long function, with its finding.
///
/// Relies on rustfmt: a function ends at the first `}` with the indentation of its `fn`.
fn long_functions(file: &File) -> Vec<(&str, Finding)> {
    let lines: Vec<&str> = file.production_text().lines().collect();
    let mut long = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let code = line.trim_start();
        let is_qualifier = |word: &&str| {
            ["pub", "async", "const", "unsafe"]
                .iter()
                .any(|it| word.starts_with(it))
        };
        let mut words = code.split(' ').skip_while(is_qualifier);
        let (Some("fn"), Some(signature)) = (words.next(), words.next()) else {
            continue;
        };
        let indentation = &line[..line.len() - code.len()];
        let is_end = |line: &&str| {
            let rest = line.strip_prefix(indentation);
            rest.is_some_and(|rest| !rest.starts_with(' ') && rest.ends_with(['}', ';']))
        };
        let length = lines[start..].iter().position(is_end).unwrap_or(0) + 1;
        if length > FUNCTION_LINES_MAX {
            let name = signature.split(['(', '<']).next().unwrap_or_default();
            let what =
                format!("`{name}` has {length} lines: split it (at most {FUNCTION_LINES_MAX})");
            long.push((name, file.finding(start + 1, what)));
        }
    }
    long
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_comment_is_found_but_not_a_table_row() {
        let text = format!("// {0}\n/// {0}\n//! | {0}", "x".repeat(97));
        let file = File::new("a.rs", &text);
        let lines: Vec<_> = wide_comments(&file).map(|found| found.line).collect();
        assert_eq!(lines, [2]);
    }

    fn function(name: &str, lines: usize) -> String {
        format!("pub fn {name}() {{\n{}}}\n", "    g();\n".repeat(lines - 2))
    }

    fn places(source: &str, list: &str) -> Vec<String> {
        let files = [File::new("a.rs", source), File::new(LONG_FUNCTIONS, list)];
        let mut found = Vec::new();
        check(&files, &mut found);
        let place = |found: &Finding| format!("{}:{}", found.path, found.line);
        found.iter().map(place).collect()
    }

    #[test]
    fn function_of_more_than_70_lines_is_found() {
        let text = "fn declared();\n".to_owned() + &function("f", 70) + &function("g", 71);
        assert_eq!(places(&text, ""), ["a.rs:72"]);
    }

    #[test]
    fn entry_exempts_one_function_of_its_name() {
        assert_eq!(
            places(&function("f<T>", 71).repeat(2), "a.rs f"),
            ["a.rs:72"]
        );
    }

    #[test]
    fn split_function_does_not_allow_another_long_one() {
        let text = function("old", 70) + &function("new", 71);
        let stale = format!("{LONG_FUNCTIONS}:1");
        assert_eq!(places(&text, "a.rs old"), ["a.rs:71", &stale]);
    }
}
