//! Limits on the width of comments and the length of functions and files.

use super::{File, Finding};

const COMMENT_COLUMNS_MAX: usize = 100;
const FILE_LINES_MAX: usize = 800;
const FUNCTION_LINES_MAX: usize = 70;

/// A ratchet: how many functions outside tests are longer than [`FUNCTION_LINES_MAX`]. Lower it
/// when you split one; never raise it.
const LONG_FUNCTIONS: usize = 39;

pub(super) fn check(files: &[File], findings: &mut Vec<Finding>) {
    let mut long = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".rs")) {
        findings.extend(wide_comments(file));
        let lines = file.text.lines().count();
        if lines > FILE_LINES_MAX {
            let what = format!("{lines} lines: split the file (at most {FILE_LINES_MAX})");
            findings.push(file.finding(lines, what));
        }
        long.extend(long_functions(file));
    }
    if long.len() != LONG_FUNCTIONS {
        findings.push(Finding {
            path: file!().to_owned(),
            line: 1,
            what: format!(
                "{} functions exceed {FUNCTION_LINES_MAX} lines, but LONG_FUNCTIONS is \
                 {LONG_FUNCTIONS}: split the new one, or lower the number",
                long.len()
            ),
        });
        findings.extend(long);
    }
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

/// Relies on rustfmt: a function ends at the first `}` with the indentation of its `fn`.
fn long_functions(file: &File) -> Vec<Finding> {
    let lines: Vec<&str> = file.production_text().lines().collect();
    let mut long = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let code = line.trim_start();
        let is_qualifier = |word: &&str| {
            ["pub", "async", "const", "unsafe"]
                .iter()
                .any(|it| word.starts_with(it))
        };
        if code.split(' ').find(|word| !is_qualifier(word)) != Some("fn") {
            continue;
        }
        let indentation = &line[..line.len() - code.len()];
        let is_end = |line: &&str| {
            let rest = line.strip_prefix(indentation);
            rest.is_some_and(|rest| !rest.starts_with(' ') && rest.ends_with(['}', ';']))
        };
        let length = lines[start..].iter().position(is_end).unwrap_or(0) + 1;
        if length > FUNCTION_LINES_MAX {
            long.push(file.finding(start + 1, format!("the function has {length} lines")));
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

    #[test]
    fn function_of_more_than_70_lines_is_found() {
        let function =
            |lines: usize| format!("pub fn f() {{\n{}}}\n", "    g();\n".repeat(lines - 2));
        let text = ["fn declared();\n".to_owned(), function(70), function(71)].concat();
        let found = long_functions(&File::new("a.rs", &text));
        assert_eq!(
            found.iter().map(|found| found.line).collect::<Vec<_>>(),
            [72]
        );
    }
}
