"""Data directories go both ways: Apache Kafka starts on one that Ottla wrote, Ottla on one that Kafka wrote.

usage: kafka_dir.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: why` a check; ends with
status 1 if any failed. Each check writes with one broker (topics with records of every codec, keys,
headers and a null value; a group that has read half; a topic configuration; with Kafka a transaction that
nobody ends), stops it cleanly, copies the directory, starts the other on the copy with the same
server.properties, and compares."""

import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile

OTTLA = pathlib.Path(sys.argv[1]).absolute()
FOLDER = pathlib.Path(sys.argv[2]).absolute()
KAFKA = pathlib.Path(__file__).parent.parent / "kafka"
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
RECORDS = 300
COMMITTED = 130
FORMAT = r"%t %p %o %T %k [%h] %S %s\n"


def free_ports():
    """Two neighbours below those that the system gives to connecting clients."""
    for port in range(21760, 31760, 2):
        try:
            for each in (port, port + 1):
                with socket.socket() as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind(("127.0.0.1", each))
            return port
        except OSError:
            continue
    raise OSError("no free port")


PORT = free_ports()
BOOTSTRAP = f"127.0.0.1:{PORT}"
SERVER = ["--bootstrap-server", BOOTSTRAP]


def run(words, stdin=None):
    done = subprocess.run([str(word) for word in words], input=stdin, capture_output=True, timeout=120)
    out, err = done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace")
    assert done.returncode == 0, f"{words[:4]} ended with {done.returncode}: {out[-500:]} {err[-800:]}"
    return out


def kafka(tool, *words, **more):
    return run([KAFKA, tool, *words], **more)


class Kafka:
    """Apache Kafka on FOLDER/data, which it formats if it is empty."""

    def __init__(self, folder):
        self.pid = int(kafka("start", folder, PORT))
        self.log = folder / "broker.out"

    def stop(self):
        run(["kill", "-TERM", self.pid])
        run(["tail", f"--pid={self.pid}", "-f", "/dev/null"])

    def kill(self):
        subprocess.run(["kill", "-KILL", str(self.pid)], check=False, capture_output=True)


class Ottla:
    """Ottla on FOLDER/data, with the server.properties that the script writes for Kafka."""

    def __init__(self, folder):
        folder.mkdir(parents=True, exist_ok=True)
        properties = folder / "server.properties"
        properties.write_text(
            f"process.roles=broker,controller\nnode.id=1\n"
            f"listeners=PLAINTEXT://{BOOTSTRAP},CONTROLLER://127.0.0.1:{PORT + 1}\n"
            f"advertised.listeners=PLAINTEXT://{BOOTSTRAP}\ncontroller.listener.names=CONTROLLER\n"
            f"controller.quorum.bootstrap.servers=127.0.0.1:{PORT + 1}\n"
            f"log.dirs={folder / 'data'}\noffsets.topic.replication.factor=1\n"
            "transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n"
            "transaction.state.log.num.partitions=1\n")
        if not (folder / "data").exists():
            run([OTTLA, "storage", "format", "--standalone", "-t", "ottlas", "-c", properties, "--add-scram",
                 "SCRAM-SHA-256=[name=alice,iterations=8192,password=secret]"])
        self.log = folder / "ottla.err"
        with open(self.log, "wb") as errors:
            self.child = subprocess.Popen([OTTLA, "server", properties], stdin=subprocess.DEVNULL,
                                          stdout=subprocess.PIPE, stderr=errors)
        for line in self.child.stdout:
            if b"listening" in line:
                return
        raise AssertionError(f"ottla ended with {self.child.wait()}: {self.log.read_text()[-1500:]}")

    def stop(self):
        self.child.send_signal(signal.SIGTERM)
        status = self.child.wait(60)
        assert status == 0, f"ottla ended with {status}"

    def kill(self):
        self.child.kill()
        self.child.wait()


def kcat(*words, stdin=None):
    return run(["kcat", "-b", BOOTSTRAP, "-q", *words], stdin=stdin)


def write(name):
    """A topic for each codec, and a group that has read a part of one."""
    for codec in CODECS:
        topic = f"{name}-{codec}"
        kafka("topics", *SERVER, "--create", "--topic", topic, "--partitions", 2, "--replication-factor", 1,
              "--config", "retention.ms=-1")
        for partition in (0, 1):
            lines = b"".join(b"k%d:%s value %d\n" % (n % 7, codec.encode(), n) for n in range(RECORDS))
            kcat("-P", "-t", topic, "-p", partition, "-z", codec, "-K:", "-H", "from=kcat", "-H", "from=twice",
                 "-X", "enable.idempotence=true", stdin=lines)
    kcat("-P", "-t", f"{name}-none", "-p", 0, "-Z", "-K:", stdin=b"tombstone:\n")
    group(name, "--reset-offsets", "--execute", "--topic", f"{name}-none:0", "--to-offset", COMMITTED)


def group(name, *words):
    return kafka("groups", *SERVER, "--group", f"{name}-readers", *words)


def everything(name):
    """All that a client sees, in a form that can be compared."""
    seen = {}
    for codec in CODECS:
        for partition in (0, 1):
            records = kcat("-C", "-e", "-o", "beginning", "-t", f"{name}-{codec}", "-p", partition, "-f", FORMAT)
            assert len(records.splitlines()) >= RECORDS, f"{name}-{codec}-{partition}: {len(records.splitlines())} records"
            seen[f"{codec}-{partition}"] = records
    described = group(name, "--describe")
    seen["committed"] = [line.split()[:5] for line in described.splitlines() if f"{name}-none" in line]
    assert seen["committed"] and seen["committed"][0][3] == str(COMMITTED), described
    topics = kafka("topics", *SERVER, "--describe")
    mine = [line for line in topics.splitlines() if f"Topic: {name}-" in line]
    seen["topics"] = sorted(re.sub(r"\t(LeaderRecoveryState|Elr|LastKnownElr):[^\t]*", "", line) for line in mine)
    seen["cluster"] = re.search(r"ClusterId:\s+(\S+)", kafka("metadata-quorum", *SERVER, "describe", "--status"))[1]
    return seen


def goes_on(name):
    """What was begun by the other is continued: at the right offset, with the group where it was."""
    kcat("-P", "-t", f"{name}-gzip", "-p", 1, stdin=b"one more\n")
    last = kcat("-C", "-e", "-o", -1, "-t", f"{name}-gzip", "-p", 1, "-f", "%o %s\n")
    assert last == f"{RECORDS} one more\n", last
    kafka("topics", *SERVER, "--create", "--topic", f"{name}-later", "--partitions", 1, "--replication-factor", 1)
    kcat("-P", "-t", f"{name}-later", stdin=b"a\nb\n")
    out = kafka("console-consumer", *SERVER, "--topic", f"{name}-none", "--group", f"{name}-readers",
                "--max-messages", 5, "--timeout-ms", 30000)
    assert len(out.splitlines()) == 5, out


def knows_alice():
    """Who was named when the directory was formatted."""
    users = kafka("configs", *SERVER, "--describe", "--entity-type", "users", "--entity-name", "alice")
    assert "SCRAM-SHA-256=iterations=8192" in users, users


# A topic in which Kafka leaves a transaction open.
OPEN = "left-open"


def a_transaction_is_left_open():
    """Its producer is killed. Kafka would end it a quarter of an hour later."""
    kafka("topics", *SERVER, "--create", "--topic", OPEN, "--partitions", 1, "--replication-factor", 1)
    kcat("-P", "-t", OPEN, stdin=b"before\n")
    longest = 900_000
    words = [KAFKA, "producer-perf", "--topic", OPEN, "--num-records", 1_000_000, "--record-size", 10, "--throughput", 50,
             "--transactional-id", "payments", "--transaction-duration-ms", longest,
             "--producer-props", f"bootstrap.servers={BOOTSTRAP}", f"transaction.timeout.ms={longest}"]
    with tempfile.TemporaryFile() as log:
        producer = subprocess.Popen([str(word) for word in words], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            while kafka("get-offsets", *SERVER, "--topic", OPEN).strip() == f"{OPEN}:0:1":
                if producer.poll() is not None:
                    log.seek(0)
                    raise AssertionError(f"the producer ended: {log.read()[-800:]}")
        finally:
            producer.kill()
            producer.wait()


def the_open_transaction_is_found_and_aborted():
    """The coordinator has loaded it, so it is not hanging. A read_committed consumer stops before it."""
    committed = lambda: kcat("-C", "-e", "-o", "beginning", "-t", OPEN, "-X", "isolation.level=read_committed", "-f", "%s\n")
    transactions = lambda *words: kafka("transactions", *SERVER, *words, "--topic", OPEN, "--partition", 0)
    # The columns are topic, partition, producer's id and epoch, coordinator's epoch, and where it starts.
    hanging = lambda: [line.split()[5] for line in transactions("find-hanging", "--max-transaction-timeout", 0).splitlines()
                       if line.startswith(OPEN)]
    assert committed() == "before\n", committed()
    assert hanging() == [], hanging()
    assert "Ongoing" in kafka("transactions", *SERVER, "describe", "--transactional-id", "payments")
    kafka("transactions", *SERVER, "forceTerminateTransaction", "--transactionalId", "payments")
    kcat("-P", "-t", OPEN, stdin=b"after\n")
    assert committed() == "before\nafter\n", committed()


def moves(name, first, second, leaves=lambda: None, also=lambda: None):
    """Written by `first`, which `leaves` something besides, served by `second`, where `also` holds, and by `first` again."""
    folders = [FOLDER / f"{name}-{turn}" for turn in range(3)]
    before = None
    for turn, broker in enumerate([first, second, first]):
        if turn:
            folders[turn].mkdir(parents=True)
            shutil.copytree(folders[turn - 1] / "data", folders[turn] / "data")
        running = broker(folders[turn])
        try:
            if turn == 0:
                write(name)
                leaves()
                before = everything(name)
            else:
                after = everything(name) if turn == 1 else None
                for key in before if after else []:
                    assert before[key] == after[key], f"{key}: {str(before[key])[:400]} is now {str(after[key])[:400]}"
                if turn == 1:
                    also()
                    goes_on(name)
                else:
                    last = kcat("-C", "-e", "-o", -1, "-t", f"{name}-gzip", "-p", 1, "-f", "%o %s\n")
                    assert last == f"{RECORDS} one more\n", last
                    later = kcat("-C", "-e", "-o", "beginning", "-t", f"{name}-later", "-f", "%o %s\n")
                    assert later == "0 a\n1 b\n", later
            running.stop()
        except BaseException:
            running.kill()
            raise


def kafka_starts_on_a_directory_of_ottlas_and_ottla_again():
    moves("o", Ottla, Kafka, also=knows_alice)


def ottla_starts_on_a_directory_of_kafkas_and_kafka_again():
    moves("k", Kafka, Ottla, leaves=a_transaction_is_left_open, also=the_open_transaction_is_found_and_aborted)


shutil.rmtree(FOLDER, ignore_errors=True)
failed = False
for check in [kafka_starts_on_a_directory_of_ottlas_and_ottla_again, ottla_starts_on_a_directory_of_kafkas_and_kafka_again]:
    try:
        check()
        print("ok", check.__name__, flush=True)
    except Exception as error:  # noqa: BLE001 - every failure is a line
        failed = True
        print(f"FAILED {check.__name__}: {type(error).__name__}: {error}", flush=True)
sys.exit(failed)
