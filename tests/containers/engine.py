"""Stands in for a container engine: runs commands from the files of the image, each in namespaces of its own."""

import contextlib
import ipaddress
import json
import os
import shlex
import signal
import subprocess
import tarfile
from dataclasses import dataclass, field
from pathlib import Path


def run(*words, **options) -> str:
    done = subprocess.run([str(word) for word in words], capture_output=True, text=True, timeout=600, **options)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


@dataclass
class Spec:
    name: str
    image: str
    command: list[str]
    env: dict[str, str]
    # Paths in the container, each with the file or directory that is mounted there.
    mounts: dict[str, Path]
    # Names that lead to the container while it exists.
    hosts: list[str]
    user: int = 0


@dataclass
class Container:
    spec: Spec
    address: str
    process: subprocess.Popen | None = field(default=None, repr=False)


class Engine(contextlib.AbstractContextManager):
    """Needs network and mount namespaces of its own. A new container gets a new address."""

    def __init__(self, archive: Path, folder: Path):
        self.dir, self.root, self.hosts = folder, folder / "root", folder / "hosts"
        self.containers: dict[str, Container] = {}
        self.addresses = ipaddress.ip_network("10.0.0.0/24").hosts()
        self.unpack(archive)
        run("mount", "-t", "tmpfs", "run", "/run")
        self.ip(f"link set lo up; link add lan up type bridge; addr add {next(self.addresses)}/24 dev lan")

    def unpack(self, archive: Path) -> None:
        with tarfile.open(archive) as image:
            def blob(descriptor):
                return image.extractfile("blobs/" + descriptor["digest"].replace(":", "/"))

            index = json.load(image.extractfile("index.json"))["manifests"][0]
            self.image = index["annotations"]["io.containerd.image.name"]
            manifest = json.load(blob(json.load(blob(index))["manifests"][0]))
            self.env = dict(pair.split("=", 1) for pair in json.load(blob(manifest["config"]))["config"]["Env"])
            tarfile.open(fileobj=blob(manifest["layers"][0])).extractall(self.root)

    def ip(self, commands: str) -> None:
        run("ip", "-batch", "-", input=commands.replace("; ", "\n"))

    def write_hosts(self) -> None:
        lines = [f"{it.address} {host}\n" for it in self.containers.values() for host in it.spec.hosts]
        # In place, because the containers have it mounted.
        self.hosts.write_text("127.0.0.1 localhost\n" + "".join(lines))
        (self.root / "etc/host.conf").write_text("multi on\n")

    def create(self, spec: Spec) -> None:
        assert spec.image == self.image, f"{spec.image} is not the image {self.image}"
        address = str(next(self.addresses))
        self.containers[spec.name] = Container(spec, address)
        self.ip(f"netns add {address}; link add {address} up master lan type veth peer name eth0 netns {address}")
        run("ip", "-netns", address, "-batch", "-", input=f"link set lo up\nlink set eth0 up\naddr add {address}/24 dev eth0")
        self.write_hosts()

    def command(self, container: Container, words: list[str]) -> list[str]:
        """Returns the command that runs `words` as the first process of the container, whose files are read-only."""
        spec, root = container.spec, self.root
        lines = [["hostname", spec.name], ["mount", "--bind", "-o", "ro", root, root]]
        for path, source in {"/etc/hosts": self.hosts, "/dev": Path("/dev"), "/proc": Path("/proc"), **spec.mounts}.items():
            target = root / path[1:]
            target.parent.mkdir(parents=True, exist_ok=True)
            target.mkdir(exist_ok=True) if source.is_dir() else target.touch()
            lines.append(["mount", "--rbind", source, target])
        variables = [f"{name}={value}" for name, value in {**self.env, **spec.env}.items()]
        enter = f"/usr/bin/unshare --pid --fork --kill-child --mount-proc --root={root} -S {spec.user} -G {spec.user}"
        lines.append(["exec", "env", "-i", *variables, *enter.split(), *words])
        script = "\n".join(shlex.join(map(str, line)) for line in lines)
        return ["ip", "netns", "exec", container.address, "unshare", "--mount", "--uts", "sh", "-ec", script]

    def restart_ended(self) -> None:
        for name, container in self.containers.items():
            if container.process is None or container.process.poll() is not None:
                with open(self.dir / f"{name}.log", "ab") as log:
                    command = self.command(container, container.spec.command)
                    container.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def exec(self, name: str, line: str) -> str | None:
        """Returns the output, or None after a failure."""
        done = subprocess.run(self.command(self.containers[name], line.split()), capture_output=True, text=True, timeout=120)
        return done.stdout if done.returncode == 0 else None

    def log(self, name: str) -> str:
        return (self.dir / f"{name}.log").read_text()

    def remove(self, name: str) -> None:
        """The container must end at SIGTERM, as the first process of its namespace."""
        container = self.containers.pop(name)
        if process := container.process:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                for child in Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split():
                    os.kill(int(child), signal.SIGTERM)
            process.wait(30)
        self.ip(f"link del {container.address}; netns del {container.address}")
        self.write_hosts()

    def __exit__(self, failure, *_):
        for name, container in self.containers.items():
            if container.process:
                container.process.kill()
                container.process.wait()
                if failure:
                    print(f"== {name}\n{self.log(name)[-3000:]}")
