"""Checks that rollouts and drains of deploy/kubernetes keep every quorum, and keep the pods apart.

The control plane and the nodes of Starling are real. kubelet.py stands in for the kubelets, so no container
runs. The step `kubernetes` of scripts/test.sh provides the programs and the namespaces.
check-upgrade-steps.sh uses this program for an upgrade from 0.6.0.
"""

import argparse
import fcntl
import json
import os
import secrets
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from control_plane import ApiError, CheckError, ControlPlane, Resource, condition, require, wait_for
from kubelet import DEFAULT, HTTP_PORT, PEER_PORT, Kubelet, call

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
STATEFUL_SET = "/apis/apps/v1/namespaces/default/statefulsets/starling"
BUDGET = "/apis/policy/v1/namespaces/default/poddisruptionbudgets/starling"
POLICY = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies/starling"
SECRET = f"{DEFAULT}/secrets/starling"
# A busy machine must not fail a request, or make a pod look unready.
PATIENT = "timeout=60s"
PROBE_TIMES = {"periodSeconds": 1, "timeoutSeconds": 30}

# At this rate, refilling a pod with these values takes an hour.
SLOW_STREAMING = {
    "STARLING_STREAMING_MAX_BYTES_PER_SECOND": "1KiB",
    "STARLING_STREAMING_MIN_BYTES_PER_SECOND": "1KiB",
}
# `shutdown_delay`, and the stop itself.
LONGER_THAN_A_STOP_SECONDS = 8
LARGE_VALUES = 100
LARGE_VALUE = os.urandom(40_000)

# The Secrets that a cluster of 0.6.0 may have.
OLD_SECRETS: dict[str, dict[str, str]] = {
    "nothing": {},
    "enforce": {"STARLING_AUTH": "enforce"},
    "secret": {"STARLING_CLUSTER_SECRET": secrets.token_hex()},
}


class SteadyClient:
    """Writes new keys and reads them back through the ready pods, without retries."""

    def __init__(self, kubelet: Kubelet, bucket: str, headers: dict[str, str]) -> None:
        self.kubelet = kubelet
        self.bucket = bucket
        self.headers = headers
        self.requests = 0
        self.failures: list[str] = []
        self.is_ending = threading.Event()

    def run(self) -> None:
        while not self.is_ending.wait(0.02):
            value = str(self.requests).encode()
            path = f"/v1/kv/{self.bucket}/{self.requests}?{PATIENT}"
            self.expect("PUT", path, value, (204, b""))
            self.expect("GET", path, b"", (200, value))

    def expect(self, method: str, path: str, body: bytes, expected: tuple[int, bytes]) -> None:
        self.requests += 1
        endpoints = self.kubelet.endpoints()
        if not endpoints:
            self.failures.append(f"{method} {path}: no pod is ready")
            return
        response = call(endpoints[self.requests % len(endpoints)], method, path, body, self.headers)
        if response != expected:
            self.failures.append(f"{method} {path}: {response}")


class Check:
    def __init__(self, plane: ControlPlane, kubelet: Kubelet) -> None:
        self.plane = plane
        self.kubelet = kubelet
        self.authorization: dict[str, str] = {}

    def pods(self, namespace: str = "default") -> dict[str, Resource]:
        require(self.kubelet.thread.is_alive(), "the kubelet has failed")
        pods = self.plane.get(f"/api/v1/namespaces/{namespace}/pods")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods if "deletionTimestamp" not in pod["metadata"]}

    def machines(self, namespace: str = "default") -> list[str]:
        """Returns the machine of each pod that has one."""
        return [pod["spec"]["nodeName"] for pod in self.pods(namespace).values() if "nodeName" in pod["spec"]]

    def is_settled(self) -> bool:
        """Tells whether three pods are ready, and have the latest template."""
        stateful_set = self.plane.get(STATEFUL_SET)
        status = stateful_set["status"]
        if status.get("observedGeneration") != stateful_set["metadata"]["generation"]:
            return False
        settled = [
            pod
            for pod in self.pods().values()
            if condition(pod, "Ready").get("status") == "True"
            and pod["metadata"]["labels"]["controller-revision-hash"] == status["updateRevision"]
        ]
        return len(settled) == 3

    def deploy(self, folder: Path, namespace: str) -> None:
        if namespace != "default":
            self.plane.request("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
        policy = {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}
        self.plane.request("PATCH", f"/api/v1/namespaces/{namespace}", policy)
        for number in range(3):
            self.plane.add_volume(namespace, f"data-starling-{number}")
        self.apply(folder, namespace)

    def apply(self, folder: Path, namespace: str = "default") -> None:
        """Applies a folder of manifests with shorter pauses."""
        container = {"name": "starling", "readinessProbe": PROBE_TIMES}
        patch = {
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "metadata": {"name": "starling"},
            # Without minReadySeconds, only the probe protects the quorum.
            "spec": {"minReadySeconds": 0, "template": {"spec": {"containers": [container]}}},
        }
        overlay = self.plane.folder / namespace
        overlay.mkdir(exist_ok=True)
        kustomization = {
            "resources": [os.path.relpath(folder, overlay)],
            "patches": [{"patch": json.dumps(patch)}],
        }
        (overlay / "kustomization.yaml").write_text(json.dumps(kustomization))
        self.plane.kubectl("apply", "--namespace", namespace, "--kustomize", str(overlay))

    def create_secret(self, variables: dict[str, str]) -> None:
        literals = [f"--from-literal={name}={value}" for name, value in variables.items()]
        self.plane.kubectl("create", "secret", "generic", "starling", *literals)

    def set_in_secret(self, variables: dict[str, str]) -> None:
        self.plane.request("PATCH", SECRET, {"stringData": variables})

    def remove_from_secret(self, *names: str) -> None:
        self.plane.request("PATCH", SECRET, {"data": dict.fromkeys(names)})

    def create_token(self, *options: str) -> str:
        scope = ("--rights", "read,write", "--buckets", "*")
        return self.kubelet.execute("starling-0", "token", "create", "app", *scope, *options).strip()

    def require_status(self, expected: int, headers: dict[str, str]) -> None:
        """Requires this status for a list at each pod."""
        for name, container in self.kubelet.containers.items():
            status, body = call(container.address, "GET", f"/v1/keys/people?{PATIENT}", headers=headers)
            require(status == expected, f"{name} responds to {headers} with {status}: {body!r}")

    def restart_all(self) -> None:
        self.plane.kubectl("rollout", "restart", "statefulset/starling")
        wait_for("the rollout", self.is_settled)

    @contextmanager
    def steady_requests(self, bucket: str) -> Iterator[None]:
        client = SteadyClient(self.kubelet, bucket, self.authorization)
        thread = threading.Thread(target=client.run)
        thread.start()
        try:
            wait_for("the first requests", lambda: client.requests > 2)
            yield
        finally:
            client.is_ending.set()
            thread.join()
        require(not client.failures, f"{len(client.failures)} requests failed: {client.failures[:5]}")
        print(f"  none of {client.requests} requests failed")

    def wait_for_scheduler(self, namespace: str, replicas: int) -> None:
        """Waits until each pod has a machine or was found to have none. Fails if two pods share one."""

        def has_decided() -> bool:
            return (
                sum(bool(condition(pod, "PodScheduled")) for pod in self.pods(namespace).values()) == replicas
            )

        wait_for("the scheduler", has_decided)
        self.require_apart(namespace)

    def require_apart(self, namespace: str) -> None:
        machines = self.machines(namespace)
        require(len(set(machines)) == len(machines), f"pods share a machine: {machines}")

    def may_evict(self, pod: str) -> bool:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        try:
            self.plane.request("POST", f"{DEFAULT}/pods/{pod}/eviction?dryRun=All", eviction)
        except ApiError as error:
            if error.status == 429:
                return False
            raise
        return True

    def replace(self, pod: str) -> None:
        """Deletes a pod, and waits until the process of its successor runs."""
        old = self.kubelet.containers[pod]
        self.plane.request("DELETE", f"{DEFAULT}/pods/{pod}")
        wait_for(f"a new {pod}", lambda: self.kubelet.containers.get(pod, old) is not old)

    def the_small_overlay_fits_one_machine(self) -> None:
        self.plane.add_machine("small", cores=2, memory="2Gi")
        self.deploy(DEPLOY / "kubernetes-small", "small")
        wait_for("three pods on one machine", lambda: self.machines("small") == ["small"] * 3)
        self.plane.request("DELETE", "/api/v1/nodes/small")

    def add_three_machines(self) -> None:
        for name in "abc":
            self.plane.add_machine(name, cores=8, memory="32Gi")

    def no_pod_starts_without_the_secret(self) -> None:
        self.add_three_machines()
        self.deploy(DEPLOY / "kubernetes", "default")
        wait_for("three pods", lambda: len(self.kubelet.waiting) + len(self.kubelet.containers) == 3)
        require(not self.kubelet.containers, "a pod has started")

    def a_cluster_starts_from_nothing(self) -> None:
        self.create_secret({"STARLING_CLUSTER_SECRET": secrets.token_hex()})
        wait_for("three ready pods", self.is_settled)
        self.require_apart("default")

    def a_client_needs_a_token(self) -> None:
        self.require_status(401, {})
        self.kubelet.execute("starling-0", "cluster", "wait")
        self.authorization = {"Authorization": f"Bearer {self.create_token()}"}
        self.require_status(200, self.authorization)

    def the_policy_opens_the_peer_port_only_to_the_pods(self) -> None:
        """No network plugin runs here, so this reads the policy."""
        policy = self.plane.get(POLICY)["spec"]
        pods = self.plane.get(STATEFUL_SET)["spec"]["selector"]
        require(policy["podSelector"] == pods, "the policy is for other pods")
        sources = [(port["port"], rule.get("from")) for rule in policy["ingress"] for port in rule["ports"]]
        expected = [(HTTP_PORT, None), (PEER_PORT, [{"podSelector": pods}])]
        require(sources == expected, f"the policy allows {sources}")

    def a_pod_has_a_folder_for_temporary_files(self) -> None:
        self.kubelet.execute("starling-0", "import", "people", "--key", "id", stdin="id,name\n1,Ada\n")

    def a_rollout_fails_no_request(self) -> None:
        with self.steady_requests("rollout"):
            self.restart_all()

    def a_drain_fails_no_request_and_keeps_the_pods_apart(self) -> None:
        with self.steady_requests("drain"):
            self.plane.drain("a")
            self.wait_for_scheduler("default", 3)
            self.plane.kubectl("uncordon", "a")
            wait_for("the drained pod", self.is_settled)
        require(sorted(self.machines()) == ["a", "b", "c"], f"the pods are on {self.machines()}")

    def a_rollout_that_begins_during_a_drain_fails_no_request(self) -> None:
        evicted = self.kubelet.containers["starling-0"]
        highest = self.kubelet.containers["starling-2"]
        machine = self.pods()["starling-0"]["spec"]["nodeName"]
        with self.steady_requests("overlap"), ThreadPoolExecutor() as background:
            drain = background.submit(self.plane.drain, machine)
            wait_for("the eviction", lambda: evicted.is_stopping)
            self.plane.kubectl("rollout", "restart", "statefulset/starling")
            wait_for("the rollout to begin", lambda: highest.is_stopping)
            time.sleep(LONGER_THAN_A_STOP_SECONDS)
            require(highest.process.poll() is None, "starling-2 has stopped beside an evicted pod")
            drain.result()
            self.plane.kubectl("uncordon", machine)
            wait_for("the rollout", self.is_settled)

    def a_pod_that_is_being_filled_blocks_evictions(self) -> None:
        address = self.kubelet.containers["starling-1"].address
        for key in range(LARGE_VALUES):
            status, body = call(
                address, "PUT", f"/v1/kv/large/{key}?{PATIENT}", LARGE_VALUE, self.authorization
            )
            require(status == 204, f"a write got {status}: {body!r}")
        self.set_in_secret(SLOW_STREAMING)
        self.plane.request("DELETE", f"{DEFAULT}/persistentvolumeclaims/data-starling-0")
        self.plane.add_volume("default", "data-starling-0")
        self.replace("starling-0")
        self.require_blocked_evictions("starling-0")

    def a_restart_does_not_end_the_block(self) -> None:
        self.replace("starling-0")
        self.require_blocked_evictions("starling-0")

    def require_blocked_evictions(self, empty_pod: str) -> None:
        container = self.kubelet.containers[empty_pod]
        wait_for("the empty node to serve", lambda: call(container.address, "GET", "/readyz")[0] == 200)
        wait_for("the refill", lambda: "being filled" in self.kubelet.execute(empty_pod, "cluster", "status"))
        # The probe that is under way may have begun earlier.
        enough = container.probes + 2
        wait_for("the next probe", lambda: container.probes >= enough)
        require(not container.is_ready, f"{empty_pod} is ready while it is being filled")
        wait_for("the budget", lambda: self.plane.get(BUDGET)["status"]["currentHealthy"] == 2)
        require(not self.may_evict("starling-1"), "the budget allows an eviction")

    def a_rollout_waits_for_a_pod_that_is_being_filled(self) -> None:
        highest = self.kubelet.containers["starling-2"]
        log = self.plane.folder / "starling-2.log"
        with self.steady_requests("waiting"):
            self.plane.kubectl("rollout", "restart", "statefulset/starling")
            wait_for("the rollout to begin", lambda: highest.is_stopping)
            time.sleep(LONGER_THAN_A_STOP_SECONDS)
            require(highest.process.poll() is None, "starling-2 has stopped beside an empty pod")
            wait_for("the reason", lambda: "can't stop while starling-0" in log.read_text())
            self.remove_from_secret(*SLOW_STREAMING)
            self.replace("starling-0")
            wait_for("the rollout", self.is_settled)

    def a_filled_pod_allows_evictions(self) -> None:
        wait_for("an eviction to be allowed", lambda: self.may_evict("starling-1"))
        with self.steady_requests("eviction"):
            self.replace("starling-1")
            wait_for("three ready pods", self.is_settled)

    def all_pods_can_stop_and_start_together(self) -> None:
        self.plane.kubectl("scale", "statefulset/starling", "--replicas=0")
        wait_for("all pods to stop", lambda: not self.kubelet.containers)
        self.plane.kubectl("scale", "statefulset/starling", "--replicas=3")
        wait_for("three ready pods", self.is_settled)
        address = self.kubelet.containers["starling-0"].address
        response = call(address, "GET", f"/v1/kv/large/0?{PATIENT}", headers=self.authorization)
        require(response == (200, LARGE_VALUE), f"a read got {response[0]}")

    def four_and_five_pods_stay_apart(self) -> None:
        self.deploy(DEPLOY / "kubernetes", "large")
        self.grow_and_drain("large", 4, "d")
        self.grow_and_drain("large", 5, "e")

    def grow_and_drain(self, namespace: str, replicas: int, machine: str) -> None:
        self.plane.add_machine(machine, cores=8, memory="32Gi")
        self.plane.add_volume(namespace, f"data-starling-{replicas - 1}")
        self.plane.kubectl(
            "scale", "--namespace", namespace, "statefulset/starling", f"--replicas={replicas}"
        )
        wait_for(f"{replicas} pods", lambda: len(self.machines(namespace)) == replicas)
        self.plane.drain(machine)
        self.wait_for_scheduler(namespace, replicas)
        self.plane.kubectl("uncordon", machine)
        wait_for("the drained pod", lambda: len(self.machines(namespace)) == replicas)
        self.require_apart(namespace)

    def run(self) -> None:
        # Each scenario continues with the cluster of the one before.
        for scenario in (
            self.the_small_overlay_fits_one_machine,
            self.no_pod_starts_without_the_secret,
            self.a_cluster_starts_from_nothing,
            self.a_client_needs_a_token,
            self.the_policy_opens_the_peer_port_only_to_the_pods,
            self.a_pod_has_a_folder_for_temporary_files,
            self.a_rollout_fails_no_request,
            self.a_drain_fails_no_request_and_keeps_the_pods_apart,
            self.a_rollout_that_begins_during_a_drain_fails_no_request,
            self.a_pod_that_is_being_filled_blocks_evictions,
            self.a_restart_does_not_end_the_block,
            self.a_rollout_waits_for_a_pod_that_is_being_filled,
            self.a_filled_pod_allows_evictions,
            self.all_pods_can_stop_and_start_together,
            self.four_and_five_pods_stay_apart,
        ):
            started = time.monotonic()
            print(scenario.__name__.replace("_", " "), flush=True)
            scenario()
            print(f"  passed after {time.monotonic() - started:.0f} s", flush=True)


class UpgradeCheck(Check):
    """Follows the changelog's steps from the files of 0.6.0: up, back, up again, and on to tokens."""

    def __init__(self, plane: ControlPlane, kubelet: Kubelet, old_files: Path, had: str) -> None:
        super().__init__(plane, kubelet)
        self.old_files = old_files
        self.old_secret = OLD_SECRETS[had]
        self.had_tokens = "STARLING_AUTH" in self.old_secret
        self.token_file = plane.folder / "token"

    @contextmanager
    def steady_clients(self, with_token: bool) -> Iterator[None]:
        # A node of 0.7.0 knows these names only from STARLING_ALLOWED_HOSTS.
        urls = [f"http://starling-{number}.starling-peers:{HTTP_PORT}" for number in range(3)]
        token = ["--token-file", str(self.token_file)] if with_token else []
        command = [sys.executable, ROOT / "scripts/steady-clients.py", "--clients=2", "--no-cuts"]
        with subprocess.Popen([*command, *token, *urls], stdout=subprocess.PIPE, text=True) as clients:
            try:
                print(clients.stdout.readline(), end="", flush=True)
                yield
            finally:
                clients.terminate()
                print(clients.stdout.read(), end="", flush=True)
        require(clients.returncode == 0, "requests have failed")

    def view(self) -> Resource:
        headers = {"Authorization": f"Bearer {self.token_file.read_text()}"}
        return json.loads(call(self.kubelet.endpoints()[0], "GET", "/v1/cluster", headers=headers)[1])

    def roll_out(self, folder: Path, release: str) -> None:
        print(f"apply the files of {release}", flush=True)
        self.apply(folder)
        wait_for("the rollout", self.is_settled)
        wait_for(release, lambda: all(release in node["software"] for node in self.view()["nodes"]))

    def start_the_old_cluster(self) -> None:
        self.add_three_machines()
        if self.old_secret:
            self.create_secret(self.old_secret)
        self.deploy(self.old_files, "default")
        wait_for("three ready pods", self.is_settled)
        data = self.kubelet.containers["starling-0"].variables["STARLING_DATA_DIR"]
        admin = ("--token-file", f"{data}/admin-token")
        self.kubelet.execute("starling-0", "cluster", "wait", *admin)
        self.token_file.write_text(self.create_token(*admin))

    def go_up_back_and_up(self) -> None:
        variables = {"STARLING_AUTH": "warn"} | self.old_secret
        if self.old_secret:
            self.set_in_secret(variables)
        else:
            self.create_secret(variables)
        self.roll_out(DEPLOY / "kubernetes", "0.7.0")
        self.require_status(401 if self.had_tokens else 200, {"Host": "starling.default.svc:7070"})
        self.require_status(401 if self.had_tokens else 403, {"Host": "another-site.example"})
        self.roll_out(self.old_files, "0.6.0")
        self.roll_out(DEPLOY / "kubernetes", "0.7.0")

    def finish(self) -> bool:
        """Tries to finish the upgrade, and tells whether the cluster has feature level 6."""
        print("finish the upgrade", flush=True)
        self.kubelet.execute("starling-0", "cluster", "wait")
        with suppress(subprocess.CalledProcessError):
            self.kubelet.execute("starling-0", "cluster", "upgrade", "--finish")
        return self.view()["feature_level"] == 6

    def run(self) -> None:
        self.start_the_old_cluster()
        with self.steady_clients(with_token=self.had_tokens):
            self.go_up_back_and_up()
            require(self.finish() != self.had_tokens, "only enforced tokens need a secret for level 6")
            if "STARLING_CLUSTER_SECRET" not in self.old_secret:
                print("give the pods their first secret", flush=True)
                self.set_in_secret({"STARLING_CLUSTER_SECRET": json.dumps(["", secrets.token_hex()])})
                self.restart_all()
            if self.had_tokens:
                require(self.finish(), "the upgrade does not finish")
        with self.steady_clients(with_token=True):
            print("remove STARLING_AUTH from the Secret", flush=True)
            self.remove_from_secret("STARLING_AUTH")
            self.restart_all()
        self.require_status(401, {})


def enable_loopback() -> None:
    """Does the same as `ip link set lo up`, which would need a package."""
    set_interface_flags = 0x8914
    up = 1
    with socket.socket() as handle:
        fcntl.ioctl(handle, set_interface_flags, struct.pack("16sH22x", b"lo", up))


def print_logs(folder: Path) -> None:
    for log in sorted(folder.glob("*.log")):
        print(f"-- the end of {log.name}")
        for line in log.read_text(errors="replace").splitlines()[-5:]:
            print(line[:300], flush=True)


def print_pods(plane: ControlPlane) -> None:
    with suppress(OSError):
        for pod in plane.get("/api/v1/pods")["items"]:
            name = f"{pod['metadata']['namespace']}/{pod['metadata']['name']}"
            print(name, pod["spec"].get("nodeName"), pod["status"].get("conditions"), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--old-files", type=Path, help="check an upgrade from deploy/kubernetes of 0.6.0")
    parser.add_argument("--old-binary", type=Path, help="the binary of 0.6.0")
    parser.add_argument("--had", choices=OLD_SECRETS, default="nothing", help="the Secret of the old cluster")
    arguments = parser.parse_args()
    # The kubelet mounts files over /etc/hosts.
    if os.getpid() != 1:
        parser.error("this check needs namespaces of its own: run scripts/test.sh kubernetes")
    enable_loopback()
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        plane = ControlPlane(Path(folder).resolve())
        kubelet = Kubelet(plane, arguments.binary.resolve())
        check = Check(plane, kubelet)
        if arguments.old_files:
            kubelet.other_images["registry.example/starling:0.6.0"] = arguments.old_binary.resolve()
            check = UpgradeCheck(plane, kubelet, arguments.old_files.resolve(), arguments.had)
        try:
            cleanup.callback(plane.stop)
            plane.start()
            kubelet.start()
            cleanup.callback(kubelet.stop)
            check.run()
        except Exception:
            print_logs(plane.folder)
            print_pods(plane)
            raise


if __name__ == "__main__":
    try:
        main()
    except CheckError as error:
        sys.exit(f"error: {error}")
