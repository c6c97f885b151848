"""Compares the results of Kafka's tests with the list of expected failures."""

import re
from typing import NamedTuple

# Why a test fails, and the outcome that the runner then reports.
KINDS = {"difference": "FAIL", "harness": "FAIL", "internals": "INTERNALS"}
LINE = re.compile(r"(PASS|FAIL|CRASH|INTERNALS) ([^ :]+)(?: \([\d.]+ s\))?(?:: ?(.*))?")


class Result(NamedTuple):
    outcome: str
    name: str
    reason: str

    @classmethod
    def parse(cls, line):
        return cls(*LINE.fullmatch(line).groups(""))

    @property
    def is_crash(self):
        return self.outcome == "CRASH"

    def __str__(self):
        return f"{self.outcome} {self.name} {self.reason}".strip()


def parse_expected(text):
    """Maps each test to the line `KIND: REASON` above it."""
    expected, reason = {}, None
    for line in text.splitlines():
        if not line.strip() or line.startswith("#"):
            continue
        if not line.startswith(" "):
            kind, _, why = line.partition(": ")
            if kind not in KINDS or not why.strip():
                raise ValueError(f"not KIND: REASON, with a kind of {list(KINDS)}: {line}")
            reason = line
        elif reason is None or line.strip() in expected:
            raise ValueError(f"a test needs exactly one reason: {line.strip()}")
        else:
            expected[line.strip()] = reason
    return expected


def is_expected(result, expected):
    kind = expected.get(result.name, "").partition(":")[0]
    return result.outcome == KINDS.get(kind, "PASS")


def failures(results, expected, is_whole):
    """Maps each test whose result contradicts the list to the reason.

    >>> listed = parse_expected("harness: why\\n  A#fails\\n  A#passes\\n  A#crashes\\n  A#gone")
    >>> lines = ["FAIL A#fails (1.0 s): x", "PASS A#passes (1.0 s)", "CRASH A#crashes: x"]
    >>> lines += ["PASS B#passes[1] (1.0 s)", "FAIL B#fails (1.0 s): x", "INTERNALS B#looks: x"]
    >>> results = {it.name: it for it in map(Result.parse, lines)}
    >>> list(failures(results, listed, is_whole=True))
    ['A#passes', 'A#crashes', 'B#fails', 'B#looks', 'A#gone']
    >>> "A#gone" in failures(results, listed, is_whole=False), list(failures({}, {}, False))
    (False, ['selection'])
    """
    wrong = {}
    for name, result in results.items():
        if not is_expected(result, expected):
            listed = f"; it is listed as {expected[name]}" if name in expected else ""
            wrong[name] = f"{result.outcome} {result.reason}".strip() + listed
    if is_whole:
        wrong |= {it: "it is listed, but did not run" for it in expected if it not in results}
    if not results:
        wrong["selection"] = "no test ran"
    return wrong
