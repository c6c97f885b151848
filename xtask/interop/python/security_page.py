"""Runs the shell blocks of docs/security.md in order, in one shell. Only the ports differ."""

import os
import pathlib
import re
import shlex

from secured import free_ports
from suite import expect, run

PAGE = pathlib.Path(__file__).absolute().parents[3] / "docs/security.md"


def run_page(ottla, folder):
    folder.mkdir()
    script = "\n".join(re.findall(r"(?ms)^```sh\n(.*?)^```$", PAGE.read_text()))
    # The page's ports are 9N92 to 9N94, where N is the node.
    base = next(base for base in range(20, 32) if all(free_ports(1, int(f"{base}{n}9{k}")) == [int(f"{base}{n}9{k}")] for n in "123" for k in "234"))
    script = re.sub(r"\b9([123]|\$\{n\})9([234])\b", rf"{base}\g<1>9\2", script)
    prelude = f"cd {shlex.quote(str(folder))}; trap 'kill -9 $(jobs -p) 2> /dev/null || true' EXIT\n"
    output = run(["env", f"PATH={ottla.parent}:{os.environ['PATH']}", "bash", "-ec", prelude + script + "\nwait"])
    for pattern in (r"(?m)^first order$", r"User:alice +Allow +Read +Group", r"alice.*producer_byte_rate.*1048576"):
        expect(pattern, output)
    expect("denied Delete on Topic payroll principal=User:alice", "".join(log.read_text() for log in folder.glob("node*.log")))
