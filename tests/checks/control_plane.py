"""Kubernetes' API server, scheduler and controllers, on the loopback interface of a network namespace."""

import json
import os
import secrets
import ssl
import subprocess
import time
from collections.abc import Callable
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

PORT = 6443
# This finds a check that is stuck. It measures no speed.
LONGEST_WAIT_SECONDS = 240

# An object of Kubernetes' API.
type Resource = dict[str, Any]


class CheckError(Exception):
    """The deployment does not behave as it should."""


class ApiError(Exception):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"the API server responded with {status}: {text}")
        self.status = status


def require(is_true: bool, problem: str) -> None:
    if not is_true:
        raise CheckError(problem)


def wait_for(goal: str, is_reached: Callable[[], object]) -> None:
    deadline = time.monotonic() + LONGEST_WAIT_SECONDS
    while not is_reached():
        require(time.monotonic() < deadline, f"gave up waiting for {goal}")
        time.sleep(0.2)


def condition(pod: Resource, kind: str) -> Resource:
    return next((found for found in pod["status"].get("conditions", []) if found["type"] == kind), {})


class ControlPlane:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.token = secrets.token_hex()
        self.processes: list[subprocess.Popen[bytes]] = []
        # The user's own KUBECONFIG and proxies must not apply.
        self.variables = {"PATH": os.environ["PATH"], "HOME": str(folder), "KUBECONFIG": "kubeconfig"}

    def start(self) -> None:
        self.write_credentials()
        self.spawn("etcd", "--unsafe-no-fsync")
        self.spawn(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={PORT}",
            "--cert-dir=.",
            "--token-auth-file=tokens.csv",
            "--service-account-issuer=check",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--service-cluster-ip-range=192.0.2.0/24",
            "--endpoint-reconciler-type=none",
            # The cache needs a newer etcd than conda-forge has.
            "--watch-cache=false",
            # These need controllers that don't run here.
            "--disable-admission-plugins=ServiceAccount,StorageObjectInUseProtection,TaintNodesByCondition",
        )
        wait_for("the API server", self.is_ready)
        flags = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"]
        # By default, the scheduler tries a pod again only five minutes after it has overlooked a change.
        self.spawn("kube-scheduler", *flags, "--pod-max-in-unschedulable-pods-duration=1s")
        self.spawn(
            "kube-controller-manager",
            *flags,
            "--controllers=statefulset,disruption,persistentvolume-binder,nodelifecycle",
            # The machines send no heartbeats.
            "--node-monitor-grace-period=24h",
            "--pvclaimbinder-sync-period=1s",
            "--flex-volume-plugin-dir=plugins",
        )

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()

    def write_credentials(self) -> None:
        key_command = ["openssl", "ecparam", "-genkey", "-name", "prime256v1", "-noout"]
        (self.folder / "accounts.key").write_bytes(subprocess.check_output(key_command))
        (self.folder / "tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        cluster = {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": "apiserver.crt"}
        settings = {
            "clusters": [{"name": "check", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "check", "context": {"cluster": "check", "user": "admin"}}],
            "current-context": "check",
        }
        (self.folder / "kubeconfig").write_text(json.dumps(settings))

    def spawn(self, *command: str) -> None:
        with (self.folder / f"{command[0]}.log").open("w") as log:
            process = subprocess.Popen(command, cwd=self.folder, env=self.variables, stdout=log, stderr=log)
        self.processes.append(process)

    def is_ready(self) -> bool:
        require(all(process.poll() is None for process in self.processes), "the control plane has ended")
        try:
            self.request("GET", "/readyz")
            self.get("/api/v1/namespaces/default")
        except OSError, HTTPException, ApiError:
            return False
        return True

    def request(self, method: str, path: str, body: Resource | None = None) -> str:
        trust = ssl.create_default_context(cafile=self.folder / "apiserver.crt")
        connection = HTTPSConnection("127.0.0.1", PORT, timeout=LONGEST_WAIT_SECONDS, context=trust)
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        try:
            connection.request(method, path, json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        if response.status >= 300:
            raise ApiError(response.status, text)
        return text

    def get(self, path: str) -> Resource:
        resource: Resource = json.loads(self.request("GET", path))
        return resource

    def kubectl(self, *arguments: str) -> None:
        subprocess.run(
            ["kubectl", *arguments],
            cwd=self.folder,
            env=self.variables,
            stdout=subprocess.DEVNULL,
            timeout=LONGEST_WAIT_SECONDS,
            check=True,
        )

    def add_machine(self, name: str, cores: int, memory: str) -> None:
        capacity = {"cpu": str(cores), "memory": memory, "pods": "100"}
        ready = {"type": "Ready", "status": "True"}
        machine = {
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
            "status": {"capacity": capacity, "allocatable": capacity, "conditions": [ready]},
        }
        self.request("POST", "/api/v1/nodes", machine)

    def drain(self, machine: str) -> None:
        # A real pod takes long enough to stop that its successor meets the taint. A pending pod does not.
        self.kubectl("cordon", machine)
        wait_for(
            f"the taint of {machine}", lambda: self.get(f"/api/v1/nodes/{machine}")["spec"].get("taints")
        )
        self.kubectl("drain", machine)

    def add_volume(self, namespace: str, claim: str) -> None:
        """Binds a claim to a new volume that every machine can use, like a network disk.

        The scheduler can overlook a claim that is bound after the creation of its pod. So call this first.
        """
        size = {"storage": "1Ti"}
        modes = ["ReadWriteOnce"]
        volume_spec = {"capacity": size, "accessModes": modes, "hostPath": {"path": "/unused"}}
        volume = {"metadata": {"generateName": "volume-"}, "spec": volume_spec}
        self.request("POST", "/api/v1/persistentvolumes", volume)
        claims = f"/api/v1/namespaces/{namespace}/persistentvolumeclaims"
        claim_spec = {"resources": {"requests": size}, "accessModes": modes}
        self.request("POST", claims, {"metadata": {"name": claim}, "spec": claim_spec})
        wait_for(f"a volume for {claim}", lambda: self.get(f"{claims}/{claim}")["status"]["phase"] == "Bound")
