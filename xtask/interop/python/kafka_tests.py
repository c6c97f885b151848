"""Runs Apache Kafka's own integration tests against Ottla processes (docs/kafka-tests.md).

usage: kafka_tests.py OTTLA DIRECTORY [CLASS[#METHOD]...]
       kafka_tests.py install
"""

import doctest
import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import kafka_tests_verdict
from kafka_tests_verdict import Result, failures, is_expected, parse_expected

HARNESS = Path(__file__).resolve().parents[1] / "kafka-tests"
CACHE = HARNESS.parents[2] / "target/interop/kafka-tests"
# These classes use the whole JVM's standard output, JAAS configuration or exit handler.
NEEDS_OWN_JVM = re.compile(
    r"\.tools\.|\.streams\.|Sasl|Gssapi|DelegationToken|EndToEndAuth|MultipleListeners"
    r"|BootstrapControllers|AuthorizedOperations"
)
# The tests mainly wait, so more run at a time than there are cores.
JOBS = int(os.environ.get("JOBS", "4"))
NAMESPACE = ["unshare", "--net", "--map-root-user", "sh", "-c", 'ip link set lo up && exec "$@"', "-"]
JAVA = [
    "java",
    "-Xmx2g",
    "-Xss4m",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "--add-opens=java.security.jgss/sun.security.krb5=ALL-UNNAMED",
    "-Djava.net.preferIPv4Stack=true",
]


def install():
    """Fetches the jars and compiles the harness. Returns the class path."""
    pom, libs, built = HARNESS / "pom.xml", CACHE / "libs", CACHE / "built"
    fetched = CACHE / "pom.xml"
    if not fetched.exists() or fetched.read_bytes() != pom.read_bytes():
        shutil.rmtree(CACHE, ignore_errors=True)
        copy = ["dependency:copy-dependencies", f"-DoutputDirectory={libs}"]
        subprocess.run(["mvn", "-q", "-B", "-f", pom, *copy], check=True, stdout=sys.stderr)
        shutil.copy(pom, fetched)
    # The core's test jar is first, for its log4j2.yaml.
    path = [CACHE / "runner", *libs.glob("kafka_2.13-*-test.jar"), libs / "*"]
    changed = max(it.stat().st_mtime for it in HARNESS.rglob("*.java"))
    if not built.exists() or built.stat().st_mtime < changed:
        # Kafka's jars name missing jars and annotations.
        javac = ["javac", "-proc:none", "-Xlint:all,-path,-classfile", "-Werror"]
        for part in ["runner", "nodes"]:
            shutil.rmtree(CACHE / part, ignore_errors=True)
            sources = sorted((HARNESS / "src" / part).glob("*.java"))
            options = ["-cp", ":".join(map(str, path)), "-d", CACHE / part]
            subprocess.run([*javac, *options, *sources], check=True)
        services = CACHE / "runner/META-INF/services"
        services.mkdir(parents=True)
        (services / "org.junit.jupiter.api.extension.Extension").write_text("ottla.suite.Hooks\n")
        built.touch()
    nodes = [] if os.environ.get("KAFKA") else [CACHE / "nodes"]
    return ":".join(map(str, nodes + path))


def run_jvm(class_path, out, selectors, jobs):
    """Runs tests in one JVM. It ends if a test hangs, exits or leaks clients; another continues."""
    if not selectors:
        return []
    progress, results, temporary = out / "progress", out / "results", out / "tmp"
    temporary.mkdir(parents=True)
    progress.touch()
    results.touch()
    can_isolate = subprocess.run([*NAMESPACE, "true"], check=False).returncode == 0
    command = [*(NAMESPACE if can_isolate else []), *JAVA, f"-Djava.io.tmpdir={temporary}"]
    command += ["-cp", class_path, "ottla.suite.Runner", HARNESS, out, *selectors]
    environment = os.environ | {"JOBS": str(jobs)}
    with (out / "jvm.log").open("w") as log:
        while True:
            before = progress.stat().st_size
            ended = subprocess.run(command, cwd=temporary, env=environment, stderr=log, check=False)
            if ended.returncode == 0:
                break
            if progress.stat().st_size == before:
                sys.exit(f"the JVM ends before any test: see {log.name}")
    shutil.rmtree(temporary)
    return [Result.parse(line) for line in results.read_text().splitlines()]


def run(class_path, out, selectors, jobs):
    """Runs `jobs` tests at a time in one JVM, and the classes that need their own beside it."""
    alone = [it for it in selectors if NEEDS_OWN_JVM.search(it.split("#")[0])]
    count = max(jobs // 3, 1)
    jvms = [([it for it in selectors if it not in alone], jobs)]
    jvms += [(alone[first::count], 1) for first in range(count)]
    with ThreadPoolExecutor(len(jvms) if jobs > 1 else 1) as pool:
        runs = [pool.submit(run_jvm, class_path, out / str(at), *it) for at, it in enumerate(jvms)]
    return [result for it in runs for result in it.result()]


def select(names):
    """Completes the names of classes. Without any, returns all classes."""
    lines = (HARNESS / "classes.txt").read_text().splitlines()
    classes = [it for it in lines if it and not it.startswith("#")]

    def complete(name):
        given, mark, method = name.partition("#")
        return next((it for it in classes if it.endswith(f".{given}")), given) + mark + method

    return [complete(it) for it in names] or classes


def main(binary, directory, *names):
    if doctest.testmod(kafka_tests_verdict).failed:
        return 1
    os.environ["OTTLA"] = str(Path(binary).resolve(strict=True))
    out = Path(directory).resolve() / "kafka-tests"
    shutil.rmtree(out, ignore_errors=True)
    class_path = install()
    listed = (HARNESS / "expected-failures.txt").read_text()
    expected = {} if os.environ.get("KAFKA") else parse_expected(listed)
    results = {it.name: it for it in run(class_path, out / "first", select(names), JOBS)}
    # Many tests have short timeouts. A crash, unlike a timeout, is not excused by a second attempt.
    again = [it.name for it in results.values() if not is_expected(it, expected) and not it.is_crash]
    for result in run(class_path, out / "second", again, 1):
        if result.name in again:
            print(f"-- ran twice: {results[result.name]}")
            results[result.name] = result
    is_whole = not names and "TENTH" not in os.environ
    wrong = failures(results, expected, is_whole)
    for name in results:
        if name not in wrong:
            print(f"expected {name}: {expected[name]}" if name in expected else f"ok {name}")
    for name, reason in wrong.items():
        print(f"FAILED {name}: {reason}")
    print(f"-- the logs of tests that did not pass are in {out}")
    return 1 if wrong else 0


if __name__ == "__main__":
    if sys.argv[1:] == ["install"]:
        install()
    elif len(sys.argv) < 3:
        sys.exit(__doc__)
    else:
        sys.exit(main(*sys.argv[1:]))
