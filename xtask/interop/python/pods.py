"""Runs the pods of a rendered StatefulSet on the machines of hosts.py, as a kubelet would."""

import os
import re
import shlex
import urllib.error
import urllib.request
from pathlib import Path
from shutil import rmtree, which
from typing import Any

from hosts import Host

# What a dynamically linked build needs beyond the image.
SYSTEM = ("dev", "proc", "sys", "lib", "lib64", "usr/lib", "usr/lib64")


class Release:
    """The rendered objects, and the Secrets that they name."""

    def __init__(self, objects: list[Any], namespace: str, secrets: dict[str, dict[str, str]]) -> None:
        self.objects, self.namespace, self.secrets = objects, namespace, secrets
        self.stateful_set = self.get("StatefulSet")
        self.pod = self.stateful_set["spec"]["template"]["spec"]
        (self.container,) = self.pod["containers"]

    def get(self, kind: str, name: str | None = None) -> Any:
        (found,) = [it for it in self.objects if it["kind"] == kind and name in (None, it["metadata"]["name"])]
        return found

    def dns_name(self, index: int) -> str:
        service = self.get("Service", self.stateful_set["spec"]["serviceName"])
        assert service["spec"]["clusterIP"] == "None" and service["spec"]["publishNotReadyAddresses"]
        return f"{self.stateful_set['metadata']['name']}-{index}.{service['metadata']['name']}.{self.namespace}.svc.cluster.local"

    def environment(self, labels: dict[str, str]) -> dict[str, str]:
        def value(source: Any) -> str:
            if reference := source.get("configMapKeyRef"):
                return str(self.get("ConfigMap", reference["name"])["data"][reference["key"]])
            label = re.fullmatch(r"metadata\.labels\['(.+)'\]", source["fieldRef"]["fieldPath"])
            assert label, source
            return labels.get(label[1], "")
        return {it["name"]: value(it["valueFrom"]) for it in self.container["env"]}

    def project(self, host: Host) -> None:
        """Writes the ConfigMaps and Secrets of a pod. Each entry is a link into a directory that is replaced at once."""
        volumes = {it["name"]: it for it in self.pod["volumes"]}
        claims = [it["metadata"]["name"] for it in self.stateful_set["spec"]["volumeClaimTemplates"]]
        for mount in self.container["volumeMounts"]:
            path = host.folder / "root" / mount["mountPath"].lstrip("/")
            path.mkdir(parents=True, exist_ok=True)
            if mount["name"] in claims:
                (path / "lost+found").mkdir(0o700, exist_ok=True)
                self.share(path, 0o2775)
                continue
            volume = volumes[mount["name"]]
            source = volume.get("secret") or volume["configMap"]
            files = self.secrets[source["secretName"]] if "secret" in volume else self.get("ConfigMap", source["name"])["data"]
            earlier = list(path.glob("..[0-9]*"))
            version = path / f"..{max((int(it.name[2:]) for it in earlier), default=0) + 1}"
            version.mkdir()
            for name, text in files.items():
                (version / name).write_text(text)
                self.share(version / name, source.get("defaultMode", 0o644))
                if not (path / name).is_symlink():
                    (path / name).symlink_to(f"..data/{name}")
            (path / "..next").symlink_to(version.name)
            (path / "..next").replace(path / "..data")
            for old in earlier:
                rmtree(old)

    def share(self, path: Path, mode: int) -> None:
        if has_other_users():
            os.chown(path, 0, self.pod["securityContext"]["fsGroup"])
        path.chmod(mode)

    def start(self, host: Host, labels: dict[str, str]) -> None:
        """Starts the pod whose index is one less than the host's number. Its root has the binary and its volumes."""
        self.project(host)
        root = host.folder / "root"
        variables = self.environment(labels | {"apps.kubernetes.io/pod-index": str(host.id - 1)})
        command = [re.sub(r"\$\((\w+)\)", lambda it: variables[it[1]], word) for word in self.container["command"]]
        script = []
        for name, source in {"bin/ottla": which("ottla"), "etc/hosts": "/etc/hosts"}.items():
            (root / name).parent.mkdir(exist_ok=True)
            (root / name).touch()
            script.append(f"mount --bind -o ro {shlex.quote(str(source))} root/{name}")
        for name in (it for it in SYSTEM if Path("/", it).exists()):
            (root / name).mkdir(parents=True, exist_ok=True)
            script.append(f"mount --rbind /{name} root/{name}")
        context = self.pod["securityContext"]
        user = [f"--userspec={context['runAsUser']}:{context['runAsGroup']}"] if has_other_users() else []
        words = ["env", "-i", *(f"{name}={value}" for name, value in variables.items()), str(which("chroot")), *user, "root", *command]
        script.append(f"exec {shlex.join(words)}")
        host.start(shlex.join(["unshare", "--mount", "sh", "-ec", "\n".join(script)]))

    def passes(self, host: Host, probe: str) -> bool:
        request = self.container[probe]["httpGet"]
        (port,) = [it["containerPort"] for it in self.container["ports"] if it["name"] == request["port"]]
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://{host.address}:{port}{request['path']}", timeout=5):
                return True
        except (urllib.error.URLError, ConnectionError, TimeoutError):
            return False


def has_other_users() -> bool:
    """An unprivileged user namespace has only root."""
    return Path("/proc/self/uid_map").read_text().split()[2] != "1"
