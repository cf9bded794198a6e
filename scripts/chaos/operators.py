"""Plays the operator: reads the status, runs the commands that it advises, and checks what it says."""

import base64
import shlex
import time
from typing import Any

from .calls import until
from .lab import Lab, NotProvedError, names, number

# The operator's own buckets. Their keys show at any moment whether "All data is safe" is true.
ORDINARY, EXACT = "chaos", "chaos-exact"

SAFE, BY_ITSELF = "All data is safe", "This ends by itself"
BY_ITSELF_SECONDS, SETTLE_SECONDS, TELLING_SECONDS = 60, 90, 15

# A person takes a moment to read. Advice that is gone by then is not followed.
READING_SECONDS = 3

# The labels of advice that has no condition.
UNCONDITIONAL = frozenset({"Do", "Decide", "Add it", "Add them", "The cause is gone", "Try again"})


class Operator:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.findings: list[str] = []
        # The labels of the advice that applies. A scenario adds those whose conditions it has made true.
        self.labels = set(UNCONDITIONAL)
        # Whether the faults exceed the manual's fault tolerance.
        self.may_lose = False
        self.has_accepted_loss = False
        self.acknowledged: dict[str, set[str]] = {ORDINARY: set(), EXACT: set()}
        self.writes = 0

    def find(self, finding: str) -> None:
        if finding not in self.findings:
            self.lab.say(f"FOUND: {finding}")
            self.findings.append(finding)

    def prepare(self) -> None:
        quorum = "--r", "quorum", "--w", "quorum", "--sloppy", "false"
        self.lab.insist(1, "bucket", "set", ORDINARY, *quorum)
        self.lab.insist(1, "bucket", "set", EXACT, "--exact", "true")

    def write(self, node: int, bucket: str) -> bool:
        """Writes a new key, and remembers it if the write is acknowledged."""
        self.writes += 1
        key = f"k{self.writes}"
        response = self.lab.call(node, "PUT", f"/v1/kv/{bucket}/{key}?timeout=500ms", key, seconds=0.7)
        if response.status == 204:
            self.acknowledged[bucket].add(key)
        return response.status == 204

    def wait(self, seconds: float) -> None:
        """Lets time pass, with a write through one node after the other."""
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            if self.lab.running and left > 0.7:
                nodes = sorted(self.lab.running)
                self.write(nodes[self.writes // 2 % len(nodes)], (ORDINARY, EXACT)[self.writes % 2])
            time.sleep(min(left, 0.2))

    def settle(self) -> bool:
        """Follows the status until all nodes call the cluster healthy. Returns false if they never do."""
        lab, begun, told = self.lab, time.monotonic(), time.monotonic()
        # Since when each node has shown a text without a break.
        since: dict[tuple[int, str], float] = {}
        while True:
            self.revive()
            views = {node: lab.view(node) for node in sorted(lab.members)}
            verdicts = {node: view["verdict"] for node, view in views.items() if view.get("verdict")}
            unsettled = [node for node, view in views.items() if not self.is_settled(node, view)]
            safe = [node for node, verdict in verdicts.items() if verdict["sentence"].startswith(SAFE)]
            if safe and not self.check_keys(safe[0], verdicts[safe[0]]["sentence"]):
                unsettled.append(safe[0])
            if not unsettled:
                lab.remove(lab.running.keys() - lab.members)
                lab.flipped.clear()
                return True

            now = time.monotonic()
            shown = [(node, text) for node, verdict in verdicts.items() for text in self.watched(verdict)]
            since = {it: since.get(it, now) for it in shown}
            for (node, text), first in since.items():
                if text == BY_ITSELF and now - first > BY_ITSELF_SECONDS:
                    self.find(f'"{BY_ITSELF}" has lasted for a minute. {quote(node, verdicts[node])}')
                    return False
                if text != BY_ITSELF and now - first > READING_SECONDS:
                    self.follow(node, text, verdicts[node])
                    since = {it: first for it, first in since.items() if it[1] == BY_ITSELF}
                    break
            node = unsettled[0]
            why = quote(node, verdicts[node]) if node in verdicts else f"node-{node} has no status"
            if now - begun > SETTLE_SECONDS:
                self.find(f"the cluster has not recovered {SETTLE_SECONDS} s after the faults. {why}")
                return False
            if now - told > TELLING_SECONDS:
                lab.say(f"waiting: {why}")
                told = now
            time.sleep(0.4)

    def is_settled(self, node: int, view: dict[str, Any]) -> bool:
        if not view or view["transition"] or (view["verdict"] or {}).get("code") != "healthy":
            return False
        nodes = [it for it in view["nodes"] if it["role"] != "candidate"]
        statuses = [it["status"] for it in nodes]
        is_whole = all(it and not it["incomplete_partitions"] and not it["hints"] for it in statuses)
        return is_whole and {number(it["id"]) for it in nodes} == self.lab.members and self.lab.is_ready(node)

    def watched(self, verdict: dict[str, Any]) -> list[str]:
        """The first advised command that applies, and the promise that the situation ends by itself."""
        commands = [it["command"] for it in verdict["advice"] if it["command"] and it["label"] in self.labels]
        return commands[:1] + ([BY_ITSELF] if BY_ITSELF in verdict["why"] else [])

    def follow(self, node: int, command: str, verdict: dict[str, Any]) -> None:
        is_done, said = self.lab.command(node, *shlex.split(command)[1:])
        self.lab.say(f"the operator runs: {command}" + ("" if is_done else f". It fails: {said}"))
        if "--accept-loss" in command:
            self.has_accepted_loss |= is_done
            if not self.may_lose:
                self.find(
                    f"the status advises a loss after faults that are to be survived. {quote(node, verdict)}"
                )

    def revive(self) -> None:
        """Starts nodes that have ended by themselves. Only damaged metadata allows a node to do that."""
        lab = self.lab
        for node in lab.ended():
            words = lab.last_words(node)
            del lab.running[node]
            if node in lab.flipped and "--rebuild" in words:
                lab.say(f"the operator rebuilds node-{node}, as its log advises")
                del lab.flipped[node]
                lab.start(node, "--rebuild")
            elif node in lab.members:
                if not any(it.startswith(f"node-{node} has ended") for it in self.findings):
                    self.find(f"node-{node} has ended by itself: {words}")
                lab.start(node)

    def check_keys(self, node: int, sentence: str) -> bool:
        """Looks for the acknowledged writes. Returns false if a bucket could not be listed."""
        is_complete = True
        for bucket, keys in self.acknowledged.items():
            listed = self.list_values(node, bucket)
            is_complete &= listed is not None
            gone = set() if listed is None else {key for key in keys if listed.get(key) != key}
            keys -= gone
            if gone and not self.has_accepted_loss:
                self.find(
                    f"an acknowledged write is lost without --accept-loss: {bucket}/{min(gone)}, "
                    f'{len(gone)} in all. node-{node} says "{sentence}"'
                )
        return is_complete

    def list_values(self, node: int, bucket: str) -> dict[str, str] | None:
        values, cursor = {}, ""
        while True:
            path = f"/v1/keys/{bucket}?values=true&limit=1000&timeout=1s{cursor}"
            if (response := self.lab.call(node, "GET", path)).status != 200:
                return None
            page = response.json()
            for entry in page["keys"]:
                value = (entry.get("versions") or [entry])[0].get("value") or ""
                values[entry["key"]] = base64.b64decode(value).decode(errors="replace")
            if not page["next"]:
                return values
            cursor = f"&cursor={page['next']}"

    def settle_before(self) -> None:
        """For a scenario that needs a healthy cluster to go on."""
        if not self.settle():
            raise NotProvedError("the scenario could not begin")

    def wait_until_down(self, nodes: list[int], through: int) -> None:
        def are_down() -> bool:
            states = {number(it["id"]): it["state"] for it in self.lab.view(through).get("nodes", [])}
            return bool(states) and all(states.get(node, "down") == "down" for node in nodes)

        if not until(are_down, 30):
            raise NotProvedError(f"node-{through} does not see {names(nodes)} down")


def quote(node: int, verdict: dict[str, Any]) -> str:
    return f'node-{node} says "{verdict["sentence"]} {verdict["why"]}"'
