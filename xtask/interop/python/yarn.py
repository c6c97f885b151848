"""Apache Hadoop's YARN on this machine: a resource manager and one node manager, over an HDFS of `hdfs.py`."""

import json
import time
import urllib.request

from hdfs import free_ports

MANAGERS = {
    "rm": "org.apache.hadoop.yarn.server.resourcemanager.ResourceManager",
    "nm": "org.apache.hadoop.yarn.server.nodemanager.NodeManager",
}


class Yarn:
    """Runs what is submitted with `conf` as its HADOOP_CONF_DIR."""

    def __init__(self, hdfs):
        self.hdfs, self.conf = hdfs, hdfs.folder / "rm"
        ports = [f"127.0.0.1:{port}" for port in free_ports(8)]
        self.page = ports[0]
        for pages in ("cluster", "node"):
            (hdfs.folder / "webapps" / pages).mkdir()
        shared = {
            "fs.defaultFS": hdfs.address,
            "hadoop.tmp.dir": f"{hdfs.folder}/tmp",
            "yarn.resourcemanager.webapp.address": ports[0],
            "yarn.resourcemanager.address": ports[1],
            "yarn.resourcemanager.scheduler.address": ports[2],
            "yarn.resourcemanager.resource-tracker.address": ports[3],
            "yarn.resourcemanager.admin.address": ports[4],
            "yarn.resourcemanager.scheduler.class": "org.apache.hadoop.yarn.server.resourcemanager.scheduler.fifo.FifoScheduler",
            "yarn.scheduler.minimum-allocation-mb": "128",
            "yarn.nodemanager.address": ports[5],
            "yarn.nodemanager.localizer.address": ports[6],
            "yarn.nodemanager.webapp.address": ports[7],
            "yarn.nodemanager.local-dirs": f"{hdfs.folder}/nm/local",
            "yarn.nodemanager.log-dirs": f"{hdfs.folder}/nm/logs",
            "yarn.nodemanager.resource.memory-mb": "8192",
            "yarn.nodemanager.resource.cpu-vcores": "8",
            # What is left on this machine's disk is no matter of a test.
            "yarn.nodemanager.disk-health-checker.enable": "false",
            # Even so, the node gives up its directories at its start if their disk is 90 % full.
            "yarn.nodemanager.disk-health-checker.max-disk-utilization-per-disk-percentage": "100",
        }
        for name, main in MANAGERS.items():
            hdfs.settings(name, shared)
            # Where it is not closed, they end with the others.
            hdfs.processes[name] = hdfs.java(name, main)
        self.wait()

    def close(self):
        for name in MANAGERS:
            self.hdfs.end(name)

    def wait(self, within=120):
        """Until the node takes work."""
        ends_by = time.monotonic() + within
        while True:
            try:
                with urllib.request.urlopen(f"http://{self.page}/ws/v1/cluster/metrics", timeout=5) as answer:
                    if json.load(answer)["clusterMetrics"]["activeNodes"] == 1:
                        return
            except (OSError, ValueError, LookupError):
                pass
            assert time.monotonic() < ends_by, f"YARN does not start: see {self.hdfs.folder}"
            time.sleep(0.1)
