"""The scenario with a history: a follower outlasts faults, and then an undo and a restore are checked."""

import time

from .calls import until
from .lab import Lab, NotProvedError
from .nodes import Process
from .operators import EXACT, ORDINARY, Operator

BUCKETS = ORDINARY, EXACT

# A moment is about a second after the previous one. The rest is for a busy machine.
MOMENT_SECONDS = 4


def backup(lab: Lab, command: str, *words: str) -> list[str]:
    return ["backup", command, str(lab.folder / "target"), f"--work-dir={lab.folder / 'work'}", *words]


def follow(lab: Lab, node: int) -> Process:
    words = backup(lab, "follow", *(f"--bucket={bucket}" for bucket in BUCKETS), "--node", lab.url(node))
    return lab.spawn([lab.binary, *words], lab.folder / "follower.log")


def quiet_time() -> str:
    """A time whose moment has all earlier writes of the operator, and no later one."""
    time.sleep(MOMENT_SECONDS)
    now = f"@{int(time.time())}"
    time.sleep(MOMENT_SECONDS)
    return now


def wait_for_history(operator: Operator) -> None:
    """Returns once the cluster knows that all histories reach the present."""
    lab, begun = operator.lab, time.monotonic()

    def is_recent() -> bool:
        known = lab.view(3).get("history") or {}
        return known.get("buckets") == len(BUCKETS) and known["age_seconds"] + 1 < time.monotonic() - begun

    if not until(is_recent, 60):
        operator.find("the history has stopped, although a follower runs and most nodes are up")
        raise NotProvedError("the history has stopped")


def history(operator: Operator) -> None:
    """a follower loses its node and is killed, and then a mistake is undone"""
    lab = operator.lab
    for bucket in BUCKETS:
        lab.insist(1, "bucket", "set", bucket, "--changes", "true")
    follower = follow(lab, 1)
    wait_for_history(operator)
    lab.kill([1])
    lab.say("node-1 is killed, the only node that the follower was given")
    operator.wait(6)
    wait_for_history(operator)
    before = quiet_time()
    wait_for_history(operator)

    lab.say("a mistake overwrites all keys, and the follower is killed")
    for bucket in BUCKETS:
        for key in operator.acknowledged[bucket]:
            lab.call(3, "PUT", f"/v1/kv/{bucket}/{key}", "mistake")
    follower.kill()
    follower.wait()
    follow(lab, 2)
    wait_for_history(operator)
    after = quiet_time()

    lab.isolate([2])
    lab.say("node-2 is cut off, through which the follower has started again")
    operator.wait(4)
    lab.mend()
    operator.wait(4)
    wait_for_history(operator)
    # The operator later looks for all acknowledged writes: those before the mistake, and those after it.
    for bucket in BUCKETS:
        lab.insist(3, *backup(lab, "undo", bucket, "--from", before, "--to", after, "--yes"))
        lab.say(f"the mistake in {bucket} is undone")
    now = quiet_time()
    for bucket in BUCKETS:
        copy = f"{bucket}-restored"
        lab.insist(3, *backup(lab, "restore", "--at", now, "--bucket", bucket, "--as", copy))
        operator.acknowledged[copy] = set(operator.acknowledged[bucket])
