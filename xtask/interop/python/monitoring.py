"""Has Prometheus scrape three nodes, checks the shipped rules and dashboard, and kills a node.

usage: monitoring.py OTTLA_BINARY FOLDER. Prints `ok NAME` or `FAILED NAME: reason` for each check."""

import json
import pathlib
import re
import shutil
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from records import client
from secured import CLUSTER_ID, Node, eventually, free_ports
from suite import KAFKA, expect, kafka, play, run

OTTLA, FOLDER = (pathlib.Path(word).absolute() for word in sys.argv[1:3])
SHIPPED = pathlib.Path(__file__).absolute().parents[2] / "dist/monitoring"
IDS = (1, 2, 3)
*NODE_PORTS, PROMETHEUS_PORT = free_ports(10, 21100)
BROKERS, CONTROLLERS, METRICS = ({node: f"127.0.0.1:{NODE_PORTS[first + node - 1]}" for node in IDS} for first in (0, 3, 6))
PROMETHEUS = f"127.0.0.1:{PROMETHEUS_PORT}"
# Node 1 coordinates every group and logs JSON. Node 3 is killed.
ADDRESS = BROKERS[1]
GROUP = 'a "quoted" \\ group'
NODES: dict[int, Node] = {}
PROCESSES: list[subprocess.Popen[bytes]] = []


def get(address: str, path: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(f"http://{address}{path}", timeout=10) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def api(path: str, **parameters: str) -> Any:
    status, body = get(PROMETHEUS, f"/api/v1/{path}?{urllib.parse.urlencode(parameters)}")
    assert status == 200, f"{parameters}: {body}"
    return json.loads(body)["data"]


def query(expression: str) -> list[float]:
    return [float(series["value"][1]) for series in api("query", query=expression)["result"]]


def wait_for(observe: Callable[[], object], expected: object, seconds: int = 30) -> None:
    def attempt() -> None:
        found = observe()
        assert found == expected, f"expected {expected!r}, got {found!r}"
    eventually(attempt, seconds)


def wait_for_values(expected: dict[str, float], seconds: int = 30) -> None:
    wait_for(lambda: {expression: query(expression) for expression in expected}, {key: [value] for key, value in expected.items()}, seconds)


def events(message: str) -> list[dict[str, Any]]:
    """The fields of node 1's log lines with this message. The other lines are the banner."""
    lines = [json.loads(line) for line in NODES[1].log().splitlines() if not line.startswith(("Ottla ", "  "))]
    assert all(list(line) == ["timestamp", "level", "target", "message", "fields"] for line in lines), lines
    return [line["fields"] for line in lines if line["message"] == message]


def spawn(name: str, words: list[object]) -> subprocess.Popen[bytes]:
    with (FOLDER / f"{name}.log").open("wb") as log:
        PROCESSES.append(subprocess.Popen([str(word) for word in words], stdin=subprocess.PIPE, stdout=log, stderr=log))
    return PROCESSES[-1]


def start(node: int) -> None:
    NODES[node] = Node(FOLDER / f"node-{node}", {
        "process.roles": "broker,controller", "node.id": node, "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://{BROKERS[node]},CONTROLLER://{CONTROLLERS[node]}",
        "controller.quorum.voters": ",".join(f"{voter}@{address}" for voter, address in CONTROLLERS.items()),
        "group.initial.rebalance.delay.ms": 0, "ottla.cluster.id": CLUSTER_ID, "ottla.metrics.listeners": METRICS[node],
        "remote.log.storage.system.enable": "true", "ottla.remote.storage.url": (FOLDER / "remote").as_uri(),
        "ottla.log.format": "json" if node == 1 else "text"})
    NODES[node].start(OTTLA, "server")


def produce(topic: str, partition: int, count: int, age_seconds: int = 0) -> None:
    producer = Producer(client(ADDRESS, enable_metrics_push=False))
    for _ in range(count):
        producer.produce(topic, b"value", partition=partition, timestamp=int((time.time() - age_seconds) * 1000))
    assert producer.flush(30) == 0


def node_is_healthy_without_a_quorum_and_ready_only_with_one() -> None:
    start(1)
    wait_for(lambda: get(METRICS[1], "/ready"), (503, "not ready: no active controller is known\n"))
    assert get(METRICS[1], "/health") == (200, "ok\n")
    expect(r"\nottla_ready 0\n", get(METRICS[1], "/metrics")[1])
    start(2)
    start(3)
    wait_for(lambda: [get(address, "/ready") for address in METRICS.values()], [(200, "ready\n")] * 3)


def prometheus_scrapes_three_nodes() -> None:
    wait_for_values({"sum(up)": 3, "sum(ottla_ready)": 3, "sum(ottla_active_controller)": 1, "min(ottla_brokers)": 3,
                     "sum(ottla_metadata_lag_records)": 0, "count(process_resident_memory_bytes > 0)": 3})
    wait_for(lambda: api("alerts")["alerts"], [])


def lag_rises_and_falls_when_the_coordinator_has_no_replica() -> None:
    admin = AdminClient(client(ADDRESS, enable_metrics_push=False))
    topics = [NewTopic("__consumer_offsets", 1, replica_assignment=[[1, 2]], config={"cleanup.policy": "compact"}),
              NewTopic("orders", 2, replica_assignment=[[2], [3]]), NewTopic("replicated", 2, replica_assignment=[[3, 1, 2], [2, 1, 3]])]
    for created in admin.create_topics(topics).values():
        created.result(30)
    produce("orders", 0, 10, age_seconds=7200)
    produce("orders", 1, 20)
    produce("replicated", 1, 1)
    consumer = Consumer(client(ADDRESS, group_id=GROUP, enable_metrics_push=False))
    selector = f'{{group={json.dumps(GROUP)},topic="orders",instance="{METRICS[1]}"}}'
    for offsets, records, hours in [((0, 5), 25, 2), ((10, 13), 7, 0)]:
        consumer.commit(offsets=[TopicPartition("orders", *entry) for entry in enumerate(offsets)], asynchronous=False)
        wait_for_values({f"ottla_group_lag_records{selector}": records, f"round(ottla_group_lag_seconds{selector} / 3600)": hours})
    consumer.close()
    wait_for_values({'sum(ottla_topic_produced_records_total{topic="orders"})': 30, 'sum(ottla_topic_produced_records_total{topic="replicated"})': 1})


def killed_node_causes_fencing_an_election_and_an_isr_change() -> None:
    NODES[3].kill()
    wait_for_values({"max(ottla_brokers_fenced)": 1, "max(ottla_partitions_offline)": 1, "sum(ottla_leader_elections_total)": 1,
                     "sum(ottla_isr_shrinks_total)": 2, "sum(ottla_unclean_leader_elections_total)": 0,
                     "sum(ottla_group_lag_stale_partitions)": 1, 'ottla_group_lag_records{topic="orders"}': 7})
    # The metrics may come from a node that applied the change before the other did.
    wait_for(lambda: [fields["broker_id"] for fields in events("fenced a broker")], [3])
    elected = {"partition": "replicated-0", "leader": 1, "previous_leader": 3, "leader_epoch": 1, "isr": "[1,2]", "previous_isr": "[3,1,2]"}
    wait_for(lambda: events("elected a partition leader"), [elected])
    wait_for(lambda: [fields["partition"] for fields in events("a partition has no leader")], ["orders-1"])
    eventually(lambda: expect(r"INFO \S+ shrank the ISR partition=replicated-1 leader=2 leader_epoch=0 isr=\[2,1\] previous_isr=\[2,1,3\]\n", NODES[2].log()))


def java_and_librdkafka_clients_push_their_metrics() -> None:
    kafka("class", "org.apache.kafka.tools.ClientMetricsCommand", "--bootstrap-server", ADDRESS, "--alter", "--name", "watched",
          "--metrics", "org.apache.kafka.producer.,org.apache.kafka.consumer.", "--interval", "500", "--match", "client_id=watched-.*")
    wait_for(lambda: ["client_id=watched-" in NODES[node].log() for node in (1, 2)], [True, True])
    java = spawn("java", [KAFKA, "console-producer", "--bootstrap-server", ADDRESS, "--topic", "replicated", "--command-property", "client.id=watched-java"])
    assert java.stdin
    java.stdin.write(b"one\ntwo\nthree\n")
    java.stdin.flush()
    ignored = Producer(client(ADDRESS, client_id="ignored"))
    ignored.list_topics(timeout=30)
    consumer = Consumer(client(ADDRESS, client_id="watched-c", group_id="pushing", auto_offset_reset="earliest"))
    consumer.subscribe(["replicated"])
    assert len(consumer.consume(4, 30)) == 4
    wait_for_values({
        'max(kafka_client_producer_record_send_total{client_id="watched-java"})': 3,
        'max(kafka_client_consumer_coordinator_assigned_partitions{client_id="watched-c",group_id="pushing"})': 2,
        'count(count by (software_name) (ottla_client_info{software_name=~"apache-kafka-java|confluent-kafka-python"}))': 2,
        "count(count by (client_id) (ottla_client_info))": 2, "sum(ottla_client_dropped_points_total)": 0, "sum(ottla_metrics_omitted)": 0,
        'ottla_group_state{group="pushing",state="Stable"}': 1})
    assert query('ottla_request_errors_total{api=~".*Telemetry.*",error!="THROTTLING_QUOTA_EXCEEDED"}') == []
    consumer.close()
    java.kill()


def promtool_accepts_the_rules_and_each_has_a_passing_test() -> None:
    run(["promtool", "check", "rules", SHIPPED / "alerts.yml"])
    run(["promtool", "test", "rules", SHIPPED / "alerts.test.yml"])
    alerts = set(re.findall(r"alert: (\w+)", (SHIPPED / "alerts.yml").read_text()))
    assert alerts == set(re.findall(r"alertname: (\w+)", (SHIPPED / "alerts.test.yml").read_text()))


def rules_and_dashboard_are_valid_and_name_only_existing_metrics() -> None:
    admin = AdminClient(client(ADDRESS))
    expect("UNKNOWN_TOPIC", str(admin.delete_topics(["missing"])["missing"].exception(30)))
    wait_for_values({'sum(ottla_request_errors_total{api="DeleteTopics"}) > bool 0': 1})
    rules = [rule for group in api("rules")["groups"] for rule in group["rules"]]
    assert rules and all(rule["health"] == "ok" for rule in rules), rules
    dashboard = json.loads((SHIPPED / "dashboard.json").read_text())
    panels = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
    for panel in panels:
        # A counter whose first sample is its last increase has no positive rate.
        expression = panel.replace("$job", "ottla").replace("$instance", ".*").replace("$__rate_interval", "1m").removesuffix(" > 0")
        wait_for(lambda expression=expression: query(expression) != [] or expression, True)
    texts = panels + [rule["query"] for rule in rules] + [variable["query"] for variable in dashboard["templating"]["list"]]
    missing = set(re.findall(r"\b(?:ottla|process)_\w+", " ".join(texts))) - set(api("label/__name__/values"))
    assert not missing, missing


def manual_lists_every_metric() -> None:
    manual = (SHIPPED.parents[2] / "docs/monitoring.md").read_text()
    families = re.findall(r"(?m)^# TYPE ((?:ottla|process)_\w+) (\w+)$", get(METRICS[1], "/metrics")[1])
    names = {name + "_total" * (kind == "counter") for name, kind in families}
    listed = set(re.findall(r"`((?:ottla|process)_\w+)`", manual))
    assert names == listed, f"not listed: {names - listed}; not exported: {listed - names}"


def shipped_alert_fires_for_the_killed_node_only() -> None:
    def firing() -> list[str]:
        alerts = [alert["labels"] for alert in api("alerts")["alerts"] if alert["state"] == "firing"]
        return [labels["instance"] for labels in alerts if labels["alertname"] == "OttlaNodeDown"]
    wait_for(firing, [METRICS[3]], seconds=60)


def main() -> bool:
    shutil.rmtree(FOLDER, ignore_errors=True)
    FOLDER.mkdir(parents=True)
    configuration = FOLDER / "prometheus.yml"
    configuration.write_text(json.dumps({
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"}, "rule_files": [str(SHIPPED / "alerts.yml")],
        "scrape_configs": [{"job_name": "ottla", "static_configs": [{"targets": list(METRICS.values())}]}]}))
    try:
        spawn("prometheus", ["prometheus", f"--config.file={configuration}", f"--storage.tsdb.path={FOLDER / 'tsdb'}", f"--web.listen-address={PROMETHEUS}"])
        return play([
            node_is_healthy_without_a_quorum_and_ready_only_with_one, prometheus_scrapes_three_nodes,
            lag_rises_and_falls_when_the_coordinator_has_no_replica, killed_node_causes_fencing_an_election_and_an_isr_change,
            java_and_librdkafka_clients_push_their_metrics, promtool_accepts_the_rules_and_each_has_a_passing_test,
            rules_and_dashboard_are_valid_and_name_only_existing_metrics, manual_lists_every_metric, shipped_alert_fires_for_the_killed_node_only])
    finally:
        for process in PROCESSES:
            process.kill()
            process.wait()
        for node in NODES.values():
            node.kill()


if __name__ == "__main__":
    sys.exit(main())
