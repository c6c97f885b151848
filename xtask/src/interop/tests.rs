//! Checks without a broker what would otherwise fail only in a slow suite.

use super::*;

/// The quickstart suite, which is also the last step of `dist`, stops at a page that differs.
#[test]
fn quickstart_suite_has_an_entry_for_each_code_block_of_its_pages() {
    let script = include_str!("../../interop/python/quickstart.py");
    let between = |start, end| {
        script
            .split_once(start)
            .unwrap()
            .1
            .split_once(end)
            .unwrap()
            .0
    };
    let pages = between("\nPAGES = {\n", "\n}").replace("*CLIENTS", between("\nCLIENTS = [", "]"));
    for line in pages
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with('#'))
    {
        let (page, entries) = line.split_once(": ").unwrap();
        let text = fs::read_to_string(root().join(page.trim_matches('"'))).unwrap();
        let languages = text.lines().filter_map(|line| line.strip_prefix("```"));
        assert_eq!(
            languages.filter(|language| !language.is_empty()).count(),
            entries.split(", ").count(),
            "each code block of {page} that names a language needs an entry in quickstart.py"
        );
    }
}
