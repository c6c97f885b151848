//! How `ottla produce` reads its input: long lines, line endings and encodings.

use super::{Node, start, start_with};

/// The exit status and the standard error of a produce command.
fn produce(node: &Node, line: &str, input: &[u8]) -> (i32, String) {
    let output = node.produce(line, input);
    (
        output.status.code().unwrap(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

fn consume(node: &Node, topic: &str) -> String {
    node.ok(&format!(
        "consume {topic} --from-beginning --exit --print-key"
    ))
}

#[test]
fn a_line_may_be_exactly_as_large_as_the_topic_allows() {
    let node = start();
    node.ok("topic create big --partitions 1 --config max.message.bytes=3000000");
    // The batch header takes 61 bytes, and the record's own fields take 13.
    let largest = "x".repeat(3_000_000 - 74);
    let input = format!("a\n{largest}\nb\n{largest}x\nc\n");
    let (status, error) = produce(&node, "produce big", input.as_bytes());
    assert_eq!(status, 1);
    let expected = "ottla: line 4 is too long: its record batch exceeds 3000000 bytes \
                    (the topic's max.message.bytes)\n";
    assert!(error.starts_with(expected), "{error}");
    assert!(consume(&node, "big") == format!("null\ta\nnull\t{largest}\nnull\tb\n"));
}

#[test]
fn the_limit_follows_the_broker_for_a_new_topic_and_applies_after_compression() {
    let node = start_with(|command| {
        command.args(["--override", "message.max.bytes=2000000"]);
        command.args(["--override", "socket.request.max.bytes=2500000"]);
    });
    let line = "x".repeat(1_500_000);
    node.produced("produce new", line.as_bytes());
    assert!(consume(&node, "new") == format!("null\t{line}\n"));

    node.ok("topic create small --partitions 1 --config max.message.bytes=10000");
    node.produced("produce small --compression zstd", line.as_bytes());
    assert!(consume(&node, "small") == format!("null\t{line}\n"));

    node.ok("topic create huge --partitions 1 --config max.message.bytes=9000000");
    let (status, error) = produce(&node, "produce huge", line.repeat(2).as_bytes());
    assert!(
        status == 1 && error.contains("socket.request.max.bytes"),
        "{error}"
    );
}

#[test]
fn by_default_a_bom_a_cr_and_a_blank_line_are_kept_with_one_warning_each() {
    let node = start();
    node.ok("topic create t --partitions 1");
    let (status, warnings) = produce(&node, "produce t", "\u{feff}a\r\nb\r\n\n\n".as_bytes());
    assert_eq!(status, 0);
    let kinds = [
        "line 1 begins with a UTF-8 byte order mark",
        "line 1 ends with CR",
        "line 3 is blank",
    ];
    let lines: Vec<&str> = warnings.lines().collect();
    assert_eq!(lines.len(), 2 * kinds.len(), "{warnings}");
    for (pair, kind) in lines.chunks(2).zip(kinds) {
        assert!(
            pair[0].contains(kind) && pair[1].contains("--text"),
            "{warnings}"
        );
    }
    assert_eq!(
        consume(&node, "t"),
        "null\t\u{feff}a\r\nnull\tb\r\nnull\t\nnull\t\n"
    );

    let (status, error) = produce(&node, "produce t -k :", b"a:1\n\n");
    assert!(
        status == 1 && error.contains("line 2 is blank") && error.contains("--text"),
        "{error}"
    );
    let (status, warning) = produce(&node, "produce t", b"\xff\xfea\0\r\0\n\0");
    assert!(status == 0 && warning.contains("UTF-16"), "{warning}");
}

#[test]
fn text_mode_reads_a_file_saved_on_windows_like_a_clean_one() {
    let node = start();
    node.ok("topic create t --partitions 1");
    node.produced(
        "produce t --text -k :",
        "\u{feff}a:1\r\nb:2\rc:3\r\n\r\n".as_bytes(),
    );
    node.produced("produce t --text", b"d\r\n\r\ne");
    node.produced("produce t --skip-blank-lines", b"\nf\n\n");
    let (status, error) = produce(&node, "produce t --text", b"\xff\xfea\0\r\0\n\0");
    assert!(status == 1 && error.contains("UTF-16"), "{error}");
    let expected = "a\t1\nb\t2\nc\t3\nnull\td\nnull\t\nnull\te\nnull\tf\n";
    assert_eq!(consume(&node, "t"), expected);
}
