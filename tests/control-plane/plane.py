"""Members, an API server and, optionally, a controller manager and a scheduler, all on 127.0.0.1. There are no nodes."""

import contextlib
import json
import os
import secrets
import subprocess
import tempfile
import time
from pathlib import Path

from ports import free_ports

ROOT = Path(__file__).resolve().parents[2]
KVD = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug"
KUBERNETES = Path(os.environ.get("KUBE_BIN", ROOT / "target/go/kubernetes-1.38"))
KUBECTL = f"{KUBERNETES}/kubectl --kubeconfig=kubeconfig --cache-dir=cache"
API_SERVER_FLAGS = """--bind-address=127.0.0.1 --etcd-healthcheck-timeout=60s --etcd-readycheck-timeout=60s
    --advertise-address=192.0.2.1 --service-cluster-ip-range=10.96.0.0/16 --authorization-mode=Node,RBAC
    --tls-cert-file=api.pem --tls-private-key-file=api-key.pem --token-auth-file=tokens.csv
    --service-account-issuer=https://localhost --service-account-key-file=api.pem
    --service-account-signing-key-file=api-key.pem""".split()
CLIENT_FLAGS = ["--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false"]
CONTROLLER_FLAGS = ["--root-ca-file=api.pem", "--service-account-private-key-file=api-key.pem", "--flex-volume-plugin-dir=plugins"]


def wait(what, condition):
    deadline = time.monotonic() + 300
    while not condition():
        assert time.monotonic() < deadline, f"timeout: {what}"
        time.sleep(1)


class ControlPlane(contextlib.ExitStack):
    def __init__(self, storage_settings=None, members: int = 3, has_controllers: bool = True, api_flags: tuple[str, ...] = ()):
        """`storage_settings` is a folder with encryption.yaml and compression.yaml."""
        super().__init__()
        self.settings = storage_settings
        self.has_controllers = has_controllers
        self.api_flags = api_flags

        ports = free_ports()
        self.api_port = next(ports)
        self.client_urls = [f"http://127.0.0.1:{next(ports)}" for _ in range(members)]
        self.peer_urls = [f"http://127.0.0.1:{next(ports)}" for _ in range(members)]
        self.endpoints = ",".join(self.client_urls)

    def __enter__(self):
        self.dir = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="kvd-control-plane-")))
        try:
            self.write_credentials()
            self.start_members()
            self.start_api_server()
            if self.has_controllers:
                self.start(KUBERNETES / "kube-controller-manager", *CLIENT_FLAGS, *CONTROLLER_FLAGS)
                self.start(KUBERNETES / "kube-scheduler", *CLIENT_FLAGS)
                wait("the controllers run", lambda: self.kubectl("get serviceaccount default", may_fail=True))
        except BaseException:
            self.close()
            raise
        return self

    def write_credentials(self):
        request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:127.0.0.1"
        self.run(["openssl", *request.split(), "-keyout", "api-key.pem", "-out", "api.pem"])
        token = secrets.token_hex()
        (self.dir / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
        cluster = {"server": f"https://127.0.0.1:{self.api_port}", "certificate-authority": "api.pem"}
        config = {
            "clusters": [{"name": "local", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": token}}],
            "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}],
            "current-context": "local",
        }
        (self.dir / "kubeconfig").write_text(json.dumps(config))

    def start(self, program, *flags):
        log = self.enter_context(open(self.dir / f"{program.name}.log", "ab"))
        # Variables could name a proxy, or another cluster.
        process = subprocess.Popen([program, *flags], cwd=self.dir, env={}, stdout=log, stderr=log)
        self.callback(process.wait)
        # The API server takes a minute to stop by itself.
        self.callback(process.terminate if KVD in program.parents else process.kill)
        return process

    def start_members(self) -> None:
        cluster = ",".join(f"m{index}={url}" for index, url in enumerate(self.peer_urls))
        members = [
            self.start(
                KVD / "kvd",
                f"--name=m{index}",
                f"--initial-cluster={cluster}",
                f"--listen-client-urls={client_url}",
                f"--advertise-client-urls={client_url}",
                f"--listen-peer-urls={peer_url}",
                f"--initial-advertise-peer-urls={peer_url}",
            )
            for index, (client_url, peer_url) in enumerate(zip(self.client_urls, self.peer_urls, strict=True))
        ]

        def are_ready() -> bool:
            log = (self.dir / "kvd.log").read_text()
            assert all(member.poll() is None for member in members), log[-2000:]
            return log.count("ready to serve client requests") >= len(members)

        # The API server gives up if its store does not answer soon.
        wait("the members are ready", are_ready)

    def start_api_server(self):
        flags = [
            f"--encryption-provider-config={self.settings}/encryption.yaml",
            f"--storage-compression-config={self.settings}/compression.yaml",
            "--min-compatibility-version=1.38",
        ]
        own_flags = [f"--etcd-servers={self.endpoints}", f"--secure-port={self.api_port}", *self.api_flags]
        self.api_server = self.start(KUBERNETES / "kube-apiserver", *own_flags, *API_SERVER_FLAGS, *(flags if self.settings else []))

        def is_ready():
            assert self.api_server.poll() is None, (self.dir / "kube-apiserver.log").read_text()[-2000:]
            return self.kubectl("get --raw /readyz", may_fail=True) == "ok"

        wait("the API server is ready", is_ready)

    def stop_api_server(self):
        self.api_server.kill()
        self.api_server.wait()

    def run(self, command, text=None, may_fail=False):
        done = subprocess.run(command, cwd=self.dir, env={"PATH": "/usr/bin"}, input=text or "", capture_output=True, text=True, errors="replace", timeout=300)
        assert may_fail or done.returncode == 0, f"{command}: {done.stderr}\n{text or ''}"
        return done

    def kubectl(self, words, text=None, may_fail=False):
        words = words.split() if isinstance(words, str) else words
        return self.run([KUBERNETES / "kubectl", "--kubeconfig=kubeconfig", "--cache-dir=cache", *words], text, may_fail).stdout

    def get(self, words):
        return json.loads(self.kubectl(f"get {words} -o json"))

    def kvctl(self, words, *arguments: str):
        config = [f"--encryption-config={self.settings}/encryption.yaml"] if self.settings and words.startswith("kube") else []
        done = self.run([KVD / "kvctl", "--endpoints", self.endpoints, "--command-timeout=60s", *words.split(), *arguments, *config])
        print(done.stderr, end="", flush=True)
        return done.stdout

    def revision(self):
        return json.loads(self.kvctl("get none -w json"))["header"]["revision"]

    def compact(self):
        self.kvctl(f"compaction --physical {self.revision()}")
