"""Stands in for the kubelet, the DNS and the volumes of a cluster: runs the pods that a real API server has."""

import base64
import os
import re
import shutil
import urllib.request
from pathlib import Path

from engine import Engine, Spec
from plane import ControlPlane


class Kubelet:
    def __init__(self, plane: ControlPlane, engine: Engine):
        self.plane, self.engine = plane, engine
        self.pods: dict[str, dict] = {}
        # Pods whose nodes are down.
        self.down: set[str] = set()

    def sync(self) -> None:
        """Starts and stops containers, so that they are those of the API server's pods."""
        pods = {pod["metadata"]["name"]: pod for pod in self.plane.get("pods")["items"]}
        pods = {name: pod for name, pod in pods.items() if name not in self.down}
        for name, pod in list(self.pods.items()):
            if name not in pods or pods[name]["metadata"]["uid"] != pod["metadata"]["uid"]:
                self.stop(name)
        for name in sorted(pods.keys() - self.pods.keys()):
            self.pods[name] = pods[name]
            self.engine.create(self.spec(pods[name]))
        self.engine.restart_ended()

    def stop(self, name: str) -> None:
        del self.pods[name]
        self.engine.remove(name)

    def claim(self, name: str) -> Path:
        return self.engine.dir / "claims" / name

    def wipe(self, name: str) -> None:
        """Stops a pod, which returns with an empty volume at the next `sync`."""
        self.stop(name)
        shutil.rmtree(self.claim(f"data-{name}"))

    def secret(self, name: str) -> Path:
        folder = self.engine.dir / "secrets" / name
        folder.mkdir(parents=True, exist_ok=True)
        for key, value in self.plane.get(f"secret {name}")["data"].items():
            (folder / key).write_bytes(base64.b64decode(value))
        return folder

    def volume(self, volume: dict, group: int) -> Path:
        if "secret" in volume:
            return self.secret(volume["secret"]["secretName"])
        folder = self.claim(volume["persistentVolumeClaim"]["claimName"])
        folder.mkdir(parents=True, exist_ok=True)
        os.chown(folder, 0, group)
        folder.chmod(0o2775)
        return folder

    def variable(self, pod: dict, variable: dict) -> str:
        source = variable.get("valueFrom", {})
        if key := source.get("configMapKeyRef"):
            return self.plane.get(f"configmap {key['name']}")["data"][key["key"]]
        if "fieldRef" in source:
            return pod["metadata"][source["fieldRef"]["fieldPath"].removeprefix("metadata.")]
        return variable["value"]

    def spec(self, pod: dict) -> Spec:
        spec, name = pod["spec"], pod["metadata"]["name"]
        [container], security = spec["containers"], spec["securityContext"]
        env = {variable["name"]: self.variable(pod, variable) for variable in container["env"]}
        command = [re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], word) for word in container["command"]]
        volumes = {volume["name"]: self.volume(volume, security["fsGroup"]) for volume in spec["volumes"]}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]}
        service = self.plane.get(f"service {spec['subdomain']}")["spec"]
        assert service["publishNotReadyAddresses"] and service["selector"].items() <= pod["metadata"]["labels"].items()
        domain = f"{spec['subdomain']}.{pod['metadata']['namespace']}.svc.cluster.local"
        return Spec(name, container["image"], command, env, mounts, [f"{name}.{domain}", domain], security["runAsUser"])

    def passes_probes(self, name: str) -> bool:
        [container] = self.pods[name]["spec"]["containers"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            for probe in ["startupProbe", "livenessProbe", "readinessProbe"]:
                get = container[probe]["httpGet"]
                direct.open(f"http://{self.engine.containers[name].address}:{ports[get['port']]}{get['path']}", timeout=10)
        except OSError:
            return False
        return True
