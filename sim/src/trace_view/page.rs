//! Renders a trace view as a self-contained HTML page.

use super::{TraceView, json};
use crate::{event::Recording, run::Outcome};

const PAGE: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/page.css");
/// The parts of the script, in dependency order.
const SCRIPT: [&str; 5] = [
    include_str!("page/model.js"),
    include_str!("page/layout.js"),
    include_str!("page/draw.js"),
    include_str!("page/panel.js"),
    include_str!("page/main.js"),
];

/// Renders the HTML page. `command` is the command line that repeats the run.
#[must_use]
pub fn page(view: &TraceView, recording: &Recording, outcome: &Outcome, command: &str) -> String {
    let data = json::data(view, recording, outcome, command);
    fill(&[
        ("{{title}}", &escaped(command)),
        ("{{style}}", STYLE),
        ("{{data}}", &data),
        ("{{script}}", &SCRIPT.concat()),
    ])
}

/// Substitutes the placeholders, which must be in template order. Substituted text is not scanned
/// again.
fn fill(substitutions: &[(&str, &str)]) -> String {
    let mut filled = String::new();
    let mut rest = PAGE;
    for (placeholder, text) in substitutions {
        let (before, after) = rest.split_once(placeholder).unwrap_or((rest, ""));
        filled.push_str(before);
        filled.push_str(text);
        rest = after;
    }
    filled + rest
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::{super::fixture, *};

    #[test]
    fn page_has_no_external_resources() {
        let page = fixture::page();
        for external in ["src=", "href=", "url(", "@import", "fetch(", "XMLHttp"] {
            assert!(!page.contains(external), "{external}");
        }
        assert!(!page.contains("{{"));
        assert!(page.trim_end().ends_with("</html>"));
    }

    #[test]
    fn names_from_a_run_cannot_close_their_element() {
        let page = fixture::page();
        let hostile = "</script><script>alert(1)</script>";
        assert!(!page.contains(hostile));
        assert!(page.contains("\\u003c/script>\\u003cscript>alert(1)"));
        assert_eq!(escaped("a<b>&c"), "a&lt;b&gt;&amp;c");
    }

    #[test]
    fn script_and_style_contain_no_closing_tag() {
        assert!(SCRIPT.iter().all(|part| !part.contains("</")));
        assert!(!STYLE.contains("</"));
    }
}
