"""Lints the Helm chart, and runs the command, environment and files that it renders.

usage: [HELM=PROGRAM] helm.py OTTLA_BINARY FOLDER [PART_OF_A_NAME...]"""

import base64
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml
from hosts import Cluster, Host, main, until
from pods import Release

CHART = Path(__file__).absolute().parents[2] / "dist/helm"
HELM = os.environ.get("HELM", str(Path(sys.prefix).parent / "kubernetes-helm/bin/helm"))
ZONE = "topology.kubernetes.io/zone"
SECURED = {"tls": {"secretName": "certificate"}, "sasl": {"secretName": "passwords"}}
PASSWORDS = {"admin-password": "admin s3cret=#$1;", "node-password": "node-secret"}


def helm(values: Any, *words: str) -> "subprocess.CompletedProcess[str]":
    words = (HELM, *words, str(CHART), "--namespace", "shop", "--values", "-")
    return subprocess.run(words, input=json.dumps(values), capture_output=True, text=True, check=False)


def render(values: Any, **secrets: dict[str, str]) -> Release:
    done = helm(values, "template", "kafka")
    assert done.returncode == 0, done.stderr
    return Release([it for it in yaml.safe_load_all(done.stdout) if it], "shop", secrets)


def cluster_id(release: Release) -> str:
    return str(release.get("ConfigMap", "kafka-identity")["data"]["clusterId"])


def install(cluster: Cluster, release: Release, hosts: list[Host], zones: str = "") -> None:
    with open("/etc/hosts", "a") as names:
        names.writelines(f"{host.address} {release.dns_name(host.id - 1)}\n" for host in cluster.hosts)
    for index, host in enumerate(hosts):
        release.start(host, {ZONE: zones[index]} if zones else {})
    await_ready(release, hosts)


def await_ready(release: Release, hosts: list[Host]) -> None:
    until(lambda: all(release.passes(it, "readinessProbe") and release.passes(it, "livenessProbe") for it in hosts), "ready pods")


def racks(host: Host, options: str = "") -> dict[int, str | None]:
    health = json.loads(host.run(f"ottla cluster health --wait 1m --json {options} 2> /dev/null"))
    return {node["id"]: node["rack"] for node in health["nodes"]}


def chart_passes_the_linter_and_rejects_bad_values(_: Cluster) -> None:
    for values in ({}, SECURED, {"replicas": 1, "controllers": 1, "rackLabel": ""}):
        done = helm(values, "lint", "--strict")
        assert done.returncode == 0, done.stdout + done.stderr
    for values, message in [
        ({"replica": 3}, "replica"),
        ({"replicas": 2}, "replicas must be at least controllers"),
        ({"controllers": 2}, "controllers"),
        ({"clusterId": "mine"}, "clusterId"),
        ({"tls": {"secret": "certificate"}}, "secret"),
        ({"tls": {"combinedPem": "both.pem"}}, "needs tls.secretName"),
        ({"config": {"node.id": 7}}, "the chart sets node.id"),
        ({"config": {"a=b\nnode.id": 7}}, "does not match pattern"),
        ({"config": {"log.flush.interval.messages": 2**63 - 1}}, "log.flush.interval.messages"),
    ]:
        done = helm(values, "template", "kafka")
        assert done.returncode != 0 and message in done.stderr, f"{values}: {done.stderr}"
    ids = {cluster_id(render({})) for _ in range(3)}
    assert len(ids) == 3 and all(base64.urlsafe_b64encode(base64.urlsafe_b64decode(f"{it}==")).decode() == f"{it}==" for it in ids), ids
    config = {"log.retention.ms": 86400000000, "log.cleaner.min.cleanable.ratio": 0.25, "auto.create.topics.enable": False,
              "min.insync.replicas": 3, "x": "a\\b\nnode.id=9"}
    lines = render({"config": config}).get("ConfigMap", "kafka-config")["data"]["node-0.properties"].splitlines()
    expected = {"log.retention.ms=86400000000", "log.cleaner.min.cleanable.ratio=0.25", "auto.create.topics.enable=false",
                "min.insync.replicas=3", r"x=a\\b\nnode.id=9"}
    assert expected <= set(lines), lines
    added = {**SECURED, "config": {"super.users": "User:alice", "config.providers": "env"}}
    lines = render(added).get("ConfigMap", "kafka-config")["data"]["node-0.properties"].splitlines()
    assert {"super.users=User:admin;User:node;User:alice", "config.providers=secret,env"} <= set(lines), lines


def pods_serve_through_a_rolling_update_a_kill_and_an_added_broker(cluster: Cluster) -> None:
    release = render({})
    install(cluster, release, cluster.three, "abc")
    assert racks(cluster[5]) == {0: "a", 1: "b", 2: "c"}
    assert cluster_id(release) in cluster[5].run("ottla cluster id")
    cluster.start_load([0, 1, 2])
    values = {"clusterId": cluster_id(release), "config": {"log.retention.hours": 24}}
    updated = render(values)
    assert updated.stateful_set["spec"]["template"] != release.stateful_set["spec"]["template"]
    for host, zone, how in zip(cluster.three[::-1], "cba", (signal.SIGTERM, signal.SIGKILL, signal.SIGTERM), strict=True):
        host.stop(how)
        assert not updated.passes(host, "readinessProbe")
        updated.start(host, {ZONE: zone})
        await_ready(updated, [host])
        cluster[5].run("ottla cluster health --wait 1m")
        cluster.await_traffic()
    larger = render(values | {"replicas": 4})
    assert larger.stateful_set["spec"]["template"] == updated.stateful_set["spec"]["template"]
    larger.start(cluster[4], {ZONE: "a"})
    await_ready(larger, [cluster[4]])
    assert racks(cluster[5]) == {0: "a", 1: "b", 2: "c", 3: "a"}
    assert larger.get("PodDisruptionBudget")["spec"]["selector"] == larger.stateful_set["spec"]["selector"]
    for host in cluster.hosts[:4]:
        assert "has no effect" not in (host.folder / "node.log").read_text()


def single_pod_refuses_the_volume_of_another_cluster(cluster: Cluster) -> None:
    values, host = {"replicas": 1, "controllers": 1}, cluster[1]
    release = render(values)
    install(cluster, release, [host])
    assert racks(cluster[5], "-b host1:9092") == {0: None}
    cluster[5].run("echo kept | ottla produce orders -b host1:9092")
    host.stop()
    render(values).start(host, {})
    assert host.node and host.node.wait(60) != 0
    assert cluster_id(release) in (host.folder / "node.log").read_text().splitlines()[-1]
    host.node = None
    release.start(host, {})
    await_ready(release, [host])
    assert "kept" in cluster[5].run("ottla consume orders -g reader --from-beginning --max-messages 1 -b host1:9092")


def issue(host: Host, serial: int) -> dict[str, str]:
    """A Secret like cert-manager's, whose keys are in PKCS #1 by default."""
    if not (host.folder / "ca.crt").exists():
        host.run("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt")
    host.run("openssl genrsa -traditional -out tls.key 2048\n"
             f"openssl req -x509 -key tls.key -subj /CN=kafka -CA ca.crt -CAkey ca.key -set_serial {serial} -out tls.crt "
             "-addext basicConstraints=CA:FALSE -addext 'subjectAltName=DNS:*.kafka-nodes.shop.svc.cluster.local'")
    secret = {name: (host.folder / name).read_text() for name in ("tls.key", "tls.crt", "ca.crt")}
    return secret | {"tls-combined.pem": secret["tls.key"] + secret["tls.crt"]}


def login(release: Release, port: int, user: str, password: str, mechanism: str = "PLAIN") -> str:
    return (f"-b {release.dns_name(0)}:{port} -X security.protocol=SASL_SSL -X ssl.ca.location=ca.crt "
            f"-X sasl.mechanism={mechanism} -X sasl.username={user} -X 'sasl.password={password}'")


def secured_pods_admit_only_their_users(cluster: Cluster) -> None:
    client = cluster[5]
    release = render(SECURED, certificate=issue(client, 1), passwords=PASSWORDS)
    install(cluster, release, cluster.three)
    admin = login(release, 9092, "admin", PASSWORDS["admin-password"])
    assert racks(client, admin) == {0: None, 1: None, 2: None}
    client.run(f"ottla topic create orders {admin}\necho secret | ottla user create alice {admin}")
    alice = login(release, 9092, "alice", "secret", "SCRAM-SHA-512")
    client.run(f"ottla acl create --allow-principal alice --operation Write --topic orders {admin}")
    until(lambda: client.run(f"echo first | ottla produce orders {alice}") is not None, "the first record")
    assert "authoriz" in client.run(f"ottla topic delete orders {alice}", status=1).lower()
    assert "first" in client.run(f"ottla consume orders --from-beginning --max-messages 1 {admin}")
    certificate = "-X ssl.certificate.location=tls.crt -X ssl.key.location=tls.key"
    client.run(f"ottla cluster id {login(release, 9094, 'node', 'node-secret')} {certificate}")
    strangers = [login(release, 9092, "admin", "node-secret"), login(release, 9092, "node", "node-secret")]
    for port in (9093, 9094):
        strangers += [login(release, port, "node", "node-secret"), f"{login(release, port, 'node', 'wrong')} {certificate}"]
    # The commands retry for a while, so they run together.
    for process in [client.spawn(f"ottla cluster id {it}") for it in strangers]:
        output = client.finish(process, status=1)
        assert "Invalid username or password" in output or "CertificateRequired" in output, output


def renewed_certificate_needs_no_restart(cluster: Cluster) -> None:
    values = {"replicas": 1, "controllers": 1, "tls": {"secretName": "certificate", "combinedPem": "tls-combined.pem"}}
    release = render(values, certificate=issue(cluster[5], 1))
    install(cluster, release, [cluster[1]])
    context, name = ssl.create_default_context(cafile=cluster[5].folder / "ca.crt"), release.dns_name(0)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT

    def serial() -> int:
        with context.wrap_socket(socket.create_connection((name, 9092)), server_hostname=name) as connection:
            return int(str((connection.getpeercert() or {})["serialNumber"]), 16)
    assert serial() == 1
    release.secrets["certificate"] = issue(cluster[5], 2)
    release.project(cluster[1])
    until(lambda: serial() == 2, "the renewed certificate")


main({check.__name__: check for check in (
    chart_passes_the_linter_and_rejects_bad_values, pods_serve_through_a_rolling_update_a_kill_and_an_added_broker,
    single_pod_refuses_the_volume_of_another_cluster, secured_pods_admit_only_their_users, renewed_certificate_needs_no_restart)})
