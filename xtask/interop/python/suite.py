"""What suites that run Apache Kafka's scripts share: the scripts, and the line for each check."""

import pathlib
import re
import subprocess

KAFKA = pathlib.Path(__file__).parent.parent / "kafka"


def run(words, stdin=None, status=0, within=180):
    """A program's output, with its errors where it may fail; `status` is what it must end with, None for anything;
    `within` so many seconds."""
    done = subprocess.run([str(word) for word in words], input=stdin, capture_output=True, timeout=within, check=False)
    out, err = done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace")
    if status is not None and done.returncode != status:
        # Java names the cause at the top of a long stack trace.
        causes = " | ".join(line[:400] for line in re.findall(r"(?m)^.*\w(?:Exception|Error): .*$", out + err)[:4])
        raise AssertionError(f"{' '.join(map(str, words))} ended with {done.returncode}: {causes} {out[-500:]} {err[:800]} {err[800:][-800:]}")
    return out + (err if status != 0 else "")


def kafka(tool, *words, **more):
    return run([KAFKA, tool, *words], **more)


def expect(pattern, text):
    assert re.search(pattern, text), f"{pattern!r} not in {text[:1500]!r}"


def play(checks):
    """Prints `ok NAME` or `FAILED NAME: why` for each. Whether any failed."""
    failed = False
    for check in checks:
        try:
            check()
            print("ok", check.__name__, flush=True)
        except Exception as error:  # noqa: BLE001 - every failure is a line
            failed = True
            print(f"FAILED {check.__name__}: {type(error).__name__}: {error}", flush=True)
    return failed
