"""Runs the snippets of README.md and docs/ that have a language, as they stand there but for addresses.

usage: quickstart.py BOOTSTRAP [all]. Without `all` only those of docs/quickstart.md that need no more than a broker and its clients:
the others build what is here, and start an HDFS. Prints `ok NAME` or `FAILED NAME: why` a check; ends with status 1 if any failed."""

import collections
import contextlib
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys

BOOTSTRAP, ALL = sys.argv[1], len(sys.argv) > 2
HERE = pathlib.Path(__file__).absolute().parent.parent
ROOT = HERE.parent.parent
PLACE = ROOT / "target/interop/quickstart"
TOLD = ["alice /", "alice /cart", "alice /"]
# Where somebody works with an HDFS of their own, it has port 8020. The four behind this are taken as well.
HDFS = 18020
EXTENSIONS = {"python": "py", "javascript": "mjs", "go": "go", "java": "java", "rust": "rs"}

# What was started and goes on, to be ended behind the last snippet.
going = contextlib.ExitStack()
# What one snippet leaves for later ones: the broker of README.md, how often each page was looked at, what Spark is to run.
started, counted, scripts = {}, collections.Counter(), []


def run(words, status=0, within=300, **more):
    done = subprocess.run([str(word) for word in words], capture_output=True, text=True, timeout=within, check=False, **more)
    assert done.returncode == status, f"ended with {done.returncode}: {done.stdout[-500:]} {done.stderr[-1500:]}"
    return done.stdout.splitlines()


def build(*words: str, cwd: pathlib.Path = ROOT, env: dict[str, str] | None = None) -> None:
    """Compiles ahead of a snippet, so that the snippet's time limit covers only its program."""
    run(["cargo", "build", "-q", *words], within=None, cwd=cwd, env=env)


def begin(words, sign):
    """Starts what goes on until it is told to end, and waits for what it says when it is ready."""
    process = subprocess.Popen(words, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    going.enter_context(process)
    assert any(sign in line for line in process.stdout), f"{words[:3]} has ended"
    return process


def views(lines):
    assert lines[:3] == TOLD, lines[:5]


def python(file):
    views(run([ROOT / "target/interop/venv/bin/python", file]))


def javascript(file):
    # Modules are looked for beside the file, whatever the environment says.
    (file.parent / "node_modules").symlink_to(HERE / "js/node_modules")
    views(run(["node", file]))


def go(file):
    for name in ("go.mod", "go.sum"):
        shutil.copy(HERE / "go" / name, file.parent)
    views(run(["go", "run", file], cwd=file.parent))


def java(file):
    with file.open() as lines:
        views(run([HERE / "kafka", "jshell", "-"], stdin=lines))


def rust(file, name="write_views"):
    """As somebody does who has a program of their own beside Ottla's sources."""
    text = (ROOT / f"client/examples/{name}.rs").read_text()
    # The file says what it is before that.
    assert text.endswith(file.read_text().replace(BOOTSTRAP, "127.0.0.1:9092")), "the example is another one"
    needed = "".join(f'{crate} = {{ path = "{ROOT / folder}" }}\n' for crate, folder in (("ottla-client", "client"), ("ottla-io", "io")))
    (file.parent / "Cargo.toml").write_text(
        f'[package]\nname = "{name}"\nedition = "2024"\n[[bin]]\nname = "{name}"\npath = "{file.name}"\n[workspace]\n[dependencies]\n{needed}')
    shutil.copy(ROOT / "Cargo.lock", file.parent)
    env = {**os.environ, "CARGO_TARGET_DIR": str(ROOT / "target")}
    build(cwd=file.parent, env=env)
    return run(["cargo", "run", "-q"], cwd=file.parent, env=env)


def rust_reads(file):
    views(rust(file, "read_views"))


def stream(file):
    if ALL:
        # The workspace's features reuse the build of the tests.
        build("--workspace", "--example", "page_views")
        file.write_text(file.read_text().replace("cargo run -q -p ottla-client --example page_views --", "target/debug/examples/page_views"))
    else:
        build("-p", "ottla-client", "--example", "page_views")
    for count, page in re.findall(r"(?m)^ *(\d+)  (/.*)$", "\n".join(run(["bash", "-e", file], cwd=ROOT))):
        counted[page] += int(count)
    assert sum(counted.values()) == 1000, f"{counted}: not all of 1000 views were counted"


def hdfs(file):
    # It ends when its input does.
    begin(file.read_text().split(), "hdfs://")


def load(file):
    """With a loader that is not optimised, which takes four minutes less to build. One that goes on for ever is stopped."""
    # The caller has built it with the workspace's features.
    text = file.read_text().replace("cargo build --release -p ottla-load", "").replace("cargo run -q -p ottla-load --", "ottla-load")
    text = text.replace("--topic", f"--bootstrap-server {BOOTSTRAP} --topic")
    file.write_text(re.sub(r"ottla-load(?= .* --follow)", "timeout --preserve-status 5 ottla-load", text))
    path = f"{ROOT}/target/debug:{os.environ['PATH']}"
    told = run(["bash", "-e", file], cwd=ROOT, env={**os.environ, "PATH": path})
    assert told[-1].endswith("each is stored exactly once"), told


def spark():
    """All at once, since Spark takes its time to start. The first makes the session."""
    run([ROOT / "target/debug/ottla-load", "--bootstrap-server", BOOTSTRAP, "--topic", "views",
         "--to", f"hdfs://127.0.0.1:{HDFS}/topics", "--table", "iceberg"])
    file = PLACE / "spark.py"
    file.write_text("\n".join(scripts))
    # It may have to be installed.
    told = run([sys.executable, HERE / "python/spark.py", "submit", file], within=1800)
    found = {page: int(views) for page, views in re.findall(r"\| *(/\w*) *\| *(\d+) *\|", "\n".join(told))}
    # A suite that is run again finds the views of both times.
    times = sum(found.values()) // 1000
    assert times and found == {page: times * views for page, views in counted.items()}, f"{found}, not {counted}"


def broker(file):
    with socket.create_server(("127.0.0.1", 0)) as probe:
        started["address"] = f"127.0.0.1:{probe.getsockname()[1]}"
    settings = [f"listeners=PLAINTEXT://{started['address']}", f"log.dirs={PLACE}/data"]
    told = [word for setting in settings for word in ("--override", setting)]
    started["broker"] = begin([*file.read_text().split(), "--", "server", *told], "Ctrl-C")
    going.callback(started["broker"].kill)


def tools(file):
    """With the broker of the snippet before, which Ctrl-C stops then."""
    text = file.read_text().replace(BOOTSTRAP, started["address"])
    file.write_text(re.sub(r"(release/ottla \w+)", rf"\1 --bootstrap-server {started['address']}", text))
    numbers = [int(line) for line in run(["bash", "-e", file], cwd=ROOT) if line.isdigit()]
    assert sorted(numbers) == sorted([*range(1, 1001)] * 2), f"{len(numbers)} numbers are read, not 1 to 1000 twice"
    started["broker"].send_signal(signal.SIGINT)
    assert started["broker"].wait(60) == 0


def simulator(file):
    """With fewer seeds, and in a moment."""
    # The examples keep their seeds, of which one must find the bug.
    text = re.sub(r"(?<!_sending )--seeds \d+", "--seeds 8", file.read_text()).replace("10m", "5s")
    text = text.replace("run.html", f"{PLACE}/run.html").replace("/shared", str(PLACE))
    for line in text.splitlines():
        # That there is nothing to shrink, as none of them fails, is a status of its own. One example has a bug.
        status = {"shrink": 2, "example commits_before_sending": 1}
        status = next((code for word, code in status.items() if f" {word} " in line), 0)
        run(["bash", "-c", line], status=status, cwd=ROOT)


def application(file):
    """The one that has a bug, and the one that has none."""
    simulator(file)


def check(name, play, *given):
    """Whether it went well."""
    try:
        play(*given)
        print(f"ok {name}", flush=True)
        return True
    except Exception as error:  # noqa: BLE001 - every failure is a line
        print(f"FAILED {name}: {type(error).__name__}: {error}", flush=True)
        return False


CLIENTS = [python, javascript, go, java, rust, rust_reads, stream]
# What runs each page's snippets, in their order. A new one needs a word here.
PAGES = {
    # `cargo xtask test` is a step of CI's own.
    "README.md": [broker, tools, None, simulator],
    "docs/quickstart.md": [*CLIENTS, hdfs, load, spark],
    "docs/loading.md": [load, spark, spark, None],
    # The bug that is planted on this page is planted by hand.
    "docs/simulation.md": [simulator, None, application],
    "docs/simulation-reference.md": [None, None],
    # The first is a workflow for GitHub.
    "docs/ci.md": [None, simulator],
}

shutil.rmtree(PLACE, ignore_errors=True)
good = True
with going:
    for page, players in PAGES.items():
        text = (ROOT / page).read_text()
        for address, here in (("127.0.0.1:9092", BOOTSTRAP), ("namenode:8020", f"127.0.0.1:{HDFS}"),
                              ("127.0.0.1:8020", f"127.0.0.1:{HDFS}"), ("target/hdfs 8020", f"{PLACE}/hdfs {HDFS}")):
            text = text.replace(address, here)
        snippets = re.findall(r"^```(\w+)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
        assert len(snippets) == len(players), f"{page} has {len(snippets)} snippets, of which {len(players)} are known here"
        for (language, snippet), play in zip(snippets, players):
            if play is spark:
                scripts.append(snippet)
            elif play in CLIENTS or (play and ALL):
                name = f"{pathlib.Path(page).stem.lower().removesuffix('s')}s_{play.__name__}_snippet"
                file = PLACE / name / f"Views.{EXTENSIONS.get(language, language)}"
                file.parent.mkdir(parents=True)
                file.write_text(snippet)
                good &= check(f"the_{name}_does_what_it_says", play, file)
    if ALL:
        good &= check("the_spark_snippets_count_what_was_counted_online", spark)
sys.exit(not good)
