"""Machines host1 to host5, each with its own network namespace, address and host name.

A suite runs in namespaces of its own, so it needs no free port and leaves no process behind.
That needs root or unprivileged user namespaces."""

import os
import re
import shutil
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import load
from confluent_kafka.admin import AdminClient, NewTopic

KAFKA = Path(__file__).absolute().parent.parent / "kafka"
BOOTSTRAP = "host1:9092,host2:9092,host3:9092"
SCRIPTS = ("cluster", "features", "log-dirs", "metadata-quorum", "reassign-partitions", "storage")
OTTLA_SERVER = "ottla server server.properties"
# Ends a command that hangs. The manual's own timeouts are hours.
TIMEOUT = 180

untyped: Any = load


def until(condition: Callable[[], object], what: str) -> None:
    def attempt() -> None:
        assert condition(), f"timed out waiting for {what}"
    untyped.within(attempt)


def shell(script: str) -> None:
    subprocess.run(["bash", "-ec", script], check=True)


class Host:
    """Runs commands and one node. A folder stands for /var/lib, and this class for systemd."""

    def __init__(self, number: int, folder: Path) -> None:
        self.id, self.name, self.address = number, f"host{number}", f"192.0.2.{number}"
        self.folder = folder / self.name
        self.folder.mkdir(parents=True)
        self.file, self.data = self.folder / "server.properties", self.folder / "ottla"
        (self.folder / f"node{number}.properties").symlink_to(self.file)
        self.node: subprocess.Popen[str] | None = None
        self.history: list[str] = []
        self.holder = subprocess.Popen(["unshare", "--net", "--uts", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE)
        assert self.holder.stdout and self.holder.stdout.readline()
        shell(f"ip link add {self.name} type veth peer name eth0 netns {self.holder.pid}; ip link set {self.name} master switch up")
        self.run(f"hostname {self.name}; ip link set lo up; ip address add {self.address}/24 dev eth0; ip link set eth0 up")

    def write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text.replace("/var/lib", str(self.folder)))

    def set(self, *lines: str) -> None:
        """Replaces properties. A key without `=` is removed."""
        keys = [line.split("=")[0] for line in lines]
        kept = [line for line in self.file.read_text().splitlines() if line.split("=")[0] not in keys]
        self.write(self.file.name, "\n".join([*kept, *(line for line in lines if "=" in line), ""]))

    def configure(self, template: str, controller: bool = True) -> None:
        """Adapts another node's properties."""
        text = re.sub(r"://host\d", f"://{self.name}", template)
        if not controller:
            text = re.sub(r",controller\b|,CONTROLLER://\S+", "", text)
        self.write(self.file.name, text)
        self.set(f"node.id={self.id}")

    def spawn(self, line: str) -> "subprocess.Popen[str]":
        words = ["nsenter", f"--target={self.holder.pid}", "--net", "--uts", "bash", "-ec", line]
        return subprocess.Popen(
            words, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def finish(self, process: "subprocess.Popen[str]", status: int | None = 0) -> str:
        output = process.communicate(timeout=TIMEOUT)[0]
        assert isinstance(process.args, list)
        report = f"{self.name}$ {process.args[-1]}\n{output}"
        with (self.folder.parent / "commands.log").open("a") as log:
            log.write(report)
        assert status in (None, process.returncode), f"status {process.returncode}: {report}"
        return output

    def run(self, block: str, status: int | None = 0, **placeholders: object) -> str:
        output = ""
        for line in block.splitlines():
            self.history.append(line)
            for name, value in placeholders.items():
                line = re.sub(rf"\b{name}\b", str(value), line)
            if unit := re.fullmatch(r"systemctl (start|stop|restart) ottla", line):
                if unit[1] != "start":
                    self.stop()
                if unit[1] != "stop":
                    self.start()
            else:
                output += self.finish(self.spawn(line), status)
        return output

    def start(self, command: str = OTTLA_SERVER) -> None:
        """Does not wait for the node to be ready."""
        assert not self.node
        self.history.append(command)
        self.node = self.spawn(f"exec {command} >> node.log 2>&1")

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        assert self.node and self.node.poll() is None, f"the node of {self.name} has exited"
        self.node.send_signal(how)
        self.node.wait(TIMEOUT)
        self.node = None


class Cluster:
    """The hosts of one check, and a producer and a consumer group on the topic `orders`."""

    def __init__(self, folder: Path) -> None:
        self.hosts = [Host(number, folder) for number in range(1, 6)]
        self.three = self.hosts[:3]
        self.writer = untyped.Writer(BOOTSTRAP, "orders", 2, pause=0.1)
        self.reader = untyped.Reader(self.writer)

    def __getitem__(self, number: int) -> Host:
        return self.hosts[number - 1]

    def admin(self) -> Any:
        running = ",".join(f"{host.name}:9092" for host in self.hosts if host.node)
        return AdminClient({"bootstrap.servers": running, "log_level": 0})

    def replicas(self, topic: str) -> list[list[int]]:
        found = self.admin().list_topics(timeout=10).topics.get(topic)
        return [partition.replicas for _, partition in sorted(found.partitions.items())] if found else []

    def await_brokers(self, ids: Iterable[int]) -> None:
        until(lambda: sorted(self.admin().list_topics(timeout=10).brokers) == list(ids), f"brokers {ids}")

    def create(self, topic: str, replicas: list[list[int]]) -> None:
        admin = self.admin()
        admin.create_topics([NewTopic(topic, len(replicas), replica_assignment=replicas)])[topic].result()
        until(lambda: len(self.replicas(topic)) == len(replicas), f"topic {topic}")

    def start_load(self, replicas: list[int]) -> None:
        self.create("orders", [replicas, replicas[::-1]])
        self.writer.start()
        self.reader.start()
        self.await_traffic()

    def await_traffic(self) -> None:
        """Waits until the group has read a new record of each partition."""
        last = max(self.writer.acknowledged.copy(), default=0) + 100
        until(lambda: {last, last + 1} <= self.reader.seen, "new records")

    def verify(self) -> None:
        if self.writer.ident:
            self.await_traffic()
            self.writer.finish()
            self.reader.finish()
            self.writer.check_log()
        exited = [host.name for host in self.hosts if host.node and host.node.poll() is not None]
        assert not exited, f"nodes have exited: {exited}"


def prepare(binary: Path, folder: Path) -> None:
    """Sets up the network, the host names and the commands, inside the new namespaces."""
    commands = folder / "bin"
    commands.mkdir(parents=True)
    (commands / "ottla").symlink_to(binary)
    for name, tool in {"server-start": "class kafka.Kafka", **{name: name for name in SCRIPTS}}.items():
        script = commands / f"kafka-{name}.sh"
        script.write_text(f'#!/bin/sh\nexec "{KAFKA}" {tool} "$@"\n')
        script.chmod(0o755)
    os.environ.update(PATH=f"{commands}:{os.environ['PATH']}:/usr/sbin", OTTLA_BOOTSTRAP_SERVER=BOOTSTRAP)
    os.environ.pop("OTTLA_PROFILE", None)
    (folder / "hosts").write_text("127.0.0.1 localhost\n" + "".join(f"192.0.2.{n} host{n}\n" for n in range(1, 6)))
    shell(f'mount --bind "{folder}/hosts" /etc/hosts; ip link set lo up; ip link add switch type bridge; '
          "ip address add 192.0.2.100/24 dev switch; ip link set switch address 02:00:00:00:01:00 up")


def main(checks: dict[str, Callable[[Cluster], None]]) -> None:
    """Runs each check whose name contains one of the arguments, in a process of its own."""
    binary, folder, filters = Path(sys.argv[1]).absolute(), Path(sys.argv[2]).absolute(), sys.argv[3:]
    if filters[:1] == ["--inside"]:
        run_inside(checks[filters[1]], binary, folder)
    names = [name for name in checks if not filters or any(part in name for part in filters)]
    assert names, f"the checks are: {', '.join(checks)}"
    subprocess.run([KAFKA, "libs"], check=True, stdout=subprocess.DEVNULL)
    user = ["--map-root-user"] if os.geteuid() else []
    isolated = ["unshare", *user, "--net", "--mount", "--pid", "--mount-proc", "--kill-child", sys.executable, "-B", sys.argv[0]]
    failed = False
    for name in names:
        shutil.rmtree(folder / name, ignore_errors=True)
        status = subprocess.run([*isolated, str(binary), str(folder / name), "--inside", name], check=False).returncode
        print(f"FAILED {name}: see {folder / name}" if status else f"ok {name}", flush=True)
        failed |= status != 0
    sys.exit(failed)


def run_inside(check: Callable[[Cluster], None], binary: Path, folder: Path) -> None:
    assert os.getpid() == 1, "not in new namespaces"
    try:
        prepare(binary, folder)
        cluster = Cluster(folder)
        check(cluster)
        cluster.verify()
    except Exception:  # noqa: BLE001 - the clients' threads must not delay the exit
        traceback.print_exc()
        os._exit(1)
    os._exit(0)
