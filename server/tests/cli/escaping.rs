//! Text from clients cannot forge rows or log lines, or control the terminal.

use std::process::Stdio;

use super::{start, start_with};

const FORGED: &str = "a\nforged\x1b[2J\u{9b}\u{202e}";
const ESCAPED: &str = r"a\nforged\u{1b}[2J\u{9b}\u{202e}";

#[test]
fn tables_and_errors_escape_a_group_id() {
    let node = start_with(|command| {
        command.args(["--override", "group.initial.rebalance.delay.ms=0"]);
        command.args(["--override", "offsets.topic.num.partitions=1"]);
    });
    node.ok("topic create t --partitions 1");
    node.produced("produce t", FORGED.replace('\n', "").as_bytes());
    for group in [FORGED, "注文"] {
        let read = node.ok(&format!("consume t --from-beginning -n 1 --group {group}"));
        assert_eq!(read, FORGED.replace('\n', "") + "\n");
    }

    let table = node.ok("group list");
    let rows: Vec<&str> = table.lines().collect();
    let padded =
        |text: &str, columns: usize| text.to_owned() + &" ".repeat(ESCAPED.len() + 2 - columns);
    assert_eq!(rows.len(), 3, "{table}");
    assert!(
        rows[0].starts_with(&(padded("GROUP", 5) + "STATE")),
        "{table}"
    );
    assert!(rows[1].starts_with(&format!("{ESCAPED}  Empty")), "{table}");
    assert!(
        rows[2].starts_with(&(padded("注文", 4) + "Empty")),
        "{table}"
    );

    let described = node.ok(&format!("group describe {FORGED}"));
    assert!(
        described.starts_with(&format!("{ESCAPED}  Empty")),
        "{described}"
    );
    let json = node.ok("group list --json");
    assert!(json.contains(r"a\nforged\u001b[2J\u009b\u202e"), "{json}");
    assert_eq!(node.json("group list --json")[0]["group"], FORGED);

    let delete = format!("group delete {FORGED}");
    assert_eq!(node.ok(&delete), format!("deleted {ESCAPED}\n"));
    let error = node.fails(&delete);
    assert!(
        error.starts_with(&format!("ottla: group {ESCAPED}")),
        "{error}"
    );
}

#[test]
fn log_lines_escape_their_fields_and_have_no_colors_in_a_file() {
    let log = tempfile::NamedTempFile::new().unwrap();
    // The broker logs a warning that names an unknown key.
    let unknown = format!("{FORGED}x=1");
    let node = start_with(|command| {
        command.args(["--override", &unknown]);
        command.env("RUST_LOG", "info").env_remove("NO_COLOR");
        command.stderr(Stdio::from(log.reopen().unwrap()));
    });
    drop(node);
    let log = std::fs::read_to_string(log.path()).unwrap();
    assert!(log.contains(r"a\nforged"), "{log}");
    assert!(!log.contains("\nforged"), "{log}");
    assert!(!log.contains(['\x1b', '\u{9b}', '\u{202e}']), "{log}");
}

#[test]
fn usage_errors_escape_the_argument() {
    let node = start();
    let output = node.output(&format!("consume t --partition {FORGED}"));
    assert_eq!(output.status.code(), Some(2));
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains(&format!("'{ESCAPED}'")), "{error}");
}
