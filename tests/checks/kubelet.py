"""A stand-in for the kubelets of all machines, and for the cluster's DNS.

It runs each pod of the namespace `default` as a process with a new loopback address. The arguments, the
variables, the volumes and the readiness probe come from the pod's manifest. Pods of other namespaces stay
pending.
"""

import base64
import re
import subprocess
import threading
import time
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from ipaddress import IPv4Address
from pathlib import Path

from control_plane import LONGEST_WAIT_SECONDS, ApiError, ControlPlane, Resource, condition, require

DEFAULT = "/api/v1/namespaces/default"
HTTP_PORT = 7070
PEER_PORT = 7071
# The status of a request that got no response.
NO_RESPONSE = 0
HOSTS_BYTES = 2048
# Arguments and variables that begin like this are paths in the container.
MOUNTED = ("/etc/", "/var/")


def call(
    address: str,
    method: str,
    path: str,
    body: bytes = b"",
    headers: dict[str, str] | None = None,
    timeout: float = 90,
) -> tuple[int, bytes]:
    connection = HTTPConnection(address, HTTP_PORT, timeout=timeout)
    try:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.read()
    except (OSError, HTTPException) as error:
        return NO_RESPONSE, repr(error).encode()
    finally:
        connection.close()


class MissingSecretError(Exception):
    """A pod needs a Secret that does not exist."""


@dataclass
class Container:
    pod: Resource
    binary: Path
    address: str
    variables: dict[str, str]
    process: subprocess.Popen[bytes]
    is_ready: bool = False
    is_stopping: bool = False
    probes: int = 0

    def probe_until_stopped(self) -> None:
        probe = self.pod["spec"]["containers"][0]["readinessProbe"]
        failures = 0
        while self.process.poll() is None:
            status, _ = call(self.address, "GET", probe["httpGet"]["path"], timeout=probe["timeoutSeconds"])
            if 200 <= status < 400:
                failures = 0
                self.is_ready = True
            else:
                failures += 1
                if failures >= probe["failureThreshold"]:
                    self.is_ready = False
            self.probes += 1
            time.sleep(probe["periodSeconds"])


class Kubelet:
    def __init__(self, plane: ControlPlane, binary: Path) -> None:
        self.plane = plane
        self.binary = binary
        # The binaries of images that don't have `binary`.
        self.other_images: dict[str, Path] = {}
        # The names of the pods that can't start without a Secret.
        self.waiting: set[str] = set()
        self.folder = plane.folder
        # By the name of the pod.
        self.containers: dict[str, Container] = {}
        self.last_address = IPv4Address("127.0.1.0")
        self.is_ending = threading.Event()
        self.thread = threading.Thread(target=self.run)

    def start(self) -> None:
        for name, text in {"hosts": "", "nsswitch.conf": "hosts: files\n"}.items():
            (self.folder / name).write_text(text)
            subprocess.run(["mount", "--bind", self.folder / name, f"/etc/{name}"], check=True)
        self.publish_names()
        self.thread.start()

    def stop(self) -> None:
        self.is_ending.set()
        self.thread.join()
        for container in self.containers.values():
            container.process.kill()
            container.process.wait()

    def endpoints(self) -> list[str]:
        """Returns the addresses to which the clients' service sends requests."""
        containers = list(self.containers.values())
        return [each.address for each in containers if each.is_ready and not each.is_stopping]

    def execute(self, pod: str, *arguments: str, stdin: str = "") -> str:
        """Runs `starling` like `kubectl exec`, and returns its output."""
        return subprocess.check_output(
            [self.containers[pod].binary, *arguments],
            cwd=self.folder,
            env=self.containers[pod].variables,
            input=stdin,
            text=True,
            timeout=LONGEST_WAIT_SECONDS,
        )

    def run(self) -> None:
        while not self.is_ending.wait(0.2):
            for pod in self.plane.get("/api/v1/pods")["items"]:
                if "deletionTimestamp" in pod["metadata"]:
                    self.terminate(pod)
                elif pod["metadata"]["namespace"] == "default" and "nodeName" in pod["spec"]:
                    self.keep_running(pod)

    def terminate(self, pod: Resource) -> None:
        name = pod["metadata"]["name"]
        namespace = pod["metadata"]["namespace"]
        if namespace == "default" and name in self.containers:
            container = self.containers[name]
            if not container.is_stopping:
                container.is_stopping = True
                container.process.terminate()
            if container.process.poll() is None:
                return
            del self.containers[name]
            self.publish_names()
        self.plane.request("DELETE", f"/api/v1/namespaces/{namespace}/pods/{name}?gracePeriodSeconds=0")

    def keep_running(self, pod: Resource) -> None:
        name = pod["metadata"]["name"]
        if name not in self.containers:
            try:
                variables = self.variables_of(pod)
            except MissingSecretError:
                self.waiting.add(name)
                return
            self.waiting.discard(name)
            self.containers[name] = self.launch(pod, variables)
            self.publish_names()
        container = self.containers[name]
        require(container.process.poll() is None, f"the process of {name} has ended")
        readiness = str(container.is_ready)
        if condition(pod, "Ready").get("status") != readiness:
            now = time.strftime("%FT%TZ", time.gmtime())
            ready = {"type": "Ready", "status": readiness, "lastTransitionTime": now}
            status = {"phase": "Running", "conditions": [ready]}
            self.plane.request("PATCH", f"{DEFAULT}/pods/{name}/status", {"status": status})

    def launch(self, pod: Resource, own_variables: dict[str, str]) -> Container:
        self.last_address += 1
        address = str(self.last_address)
        root = self.mount_volumes(pod)

        def in_root(word: str) -> str:
            return f"{root}{word}" if word.startswith(MOUNTED) else word

        variables = {
            # The image's variables, with the pod's own address and folders.
            "STARLING_HTTP": f"{address}:{HTTP_PORT}",
            "STARLING_PEER": f"{address}:{PEER_PORT}",
            "STARLING_NODE": f"http://{address}:{HTTP_PORT}",
            "STARLING_DATA_DIR": f"{root}/var/lib/starling/data",
            "HOME": f"{root}/var/lib/starling",
            "TMPDIR": f"{root}/tmp",
            # Otherwise a name in /etc/hosts has only its first address.
            "RESOLV_MULTI": "on",
            **{name: in_root(value) for name, value in own_variables.items()},
        }
        spec = pod["spec"]["containers"][0]
        binary = self.other_images.get(spec["image"], self.binary)
        arguments = [in_root(word) for word in spec["args"]]
        with (self.folder / f"{pod['metadata']['name']}.log").open("a") as log:
            process = subprocess.Popen([binary, *arguments], env=variables, stdout=log, stderr=log)
        container = Container(pod, binary, address, variables, process)
        threading.Thread(target=container.probe_until_stopped, daemon=True).start()
        return container

    def mount_volumes(self, pod: Resource) -> Path:
        """Returns a folder that stands for the container's root. It has only the mounted paths."""
        root = Path(self.folder, pod["metadata"]["uid"])
        volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
        for mount in pod["spec"]["containers"][0]["volumeMounts"]:
            volume = volumes[mount["name"]]
            path = root / mount["mountPath"].lstrip("/")
            path.parent.mkdir(parents=True, exist_ok=True)
            if "persistentVolumeClaim" in volume:
                name = volume["persistentVolumeClaim"]["claimName"]
                claim = self.plane.get(f"{DEFAULT}/persistentvolumeclaims/{name}")
                disk = self.folder / claim["metadata"]["uid"] / mount.get("subPath", "")
                disk.mkdir(parents=True, exist_ok=True)
                path.symlink_to(disk)
            else:
                path.mkdir()
            if "configMap" in volume:
                files = self.plane.get(f"{DEFAULT}/configmaps/{volume['configMap']['name']}")["data"]
                for name, text in files.items():
                    (path / name).write_text(text)
        return root

    def read_secret(self, reference: Resource) -> dict[str, str]:
        try:
            secret = self.plane.get(f"{DEFAULT}/secrets/{reference['name']}")
        except ApiError as error:
            if error.status != 404:
                raise
            if reference.get("optional"):
                return {}
            raise MissingSecretError from error
        return {name: base64.b64decode(value).decode() for name, value in secret.get("data", {}).items()}

    def variables_of(self, pod: Resource) -> dict[str, str]:
        spec = pod["spec"]["containers"][0]
        (source,) = spec["envFrom"]
        variables = self.read_secret(source["secretRef"])
        for entry in spec["env"]:
            if "valueFrom" in entry:
                section, field = entry["valueFrom"]["fieldRef"]["fieldPath"].split(".")
                value = pod[section][field]
            else:
                value = re.sub(r"\$\((\w+)\)", lambda reference: variables[reference[1]], entry["value"])
            variables[entry["name"]] = value
        return variables

    def publish_names(self) -> None:
        lines = ["127.0.0.1 localhost"]
        for container in self.containers.values():
            spec = container.pod["spec"]
            service = spec["subdomain"]
            name = f"{spec['hostname']}.{service}"
            lines.append(f"{container.address} {name}.default.svc {name} {service}")
        # Overwrite the file at a constant length, so that no node sees it empty.
        with (self.folder / "hosts").open("r+") as hosts:
            hosts.write("\n".join(lines).ljust(HOSTS_BYTES) + "\n")
