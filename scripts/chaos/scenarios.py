"""Faults that are aimed at one moment. Each scenario checks one promise, and `verify` runs beside it."""

import base64
import random
import time
from collections.abc import Callable, Mapping
from functools import partial

from .calls import Response, until
from .faults import Aim, join
from .history import history
from .lab import Lab, NotProvedError, names
from .operators import EXACT, ORDINARY, Operator


def show(
    lab: Lab,
    node: int,
    method: str,
    path: str,
    body: str | None = None,
    headers: Mapping[str, str] | None = None,
) -> Response:
    """Sends a request for a key, and prints it with its response."""
    response = lab.call(node, method, f"/v1/kv/{path}", body, headers, seconds=8)
    lab.say(f"through node-{node}: {' '.join([method, path, *(headers or {})])}: {response}")
    return response


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise NotProvedError(f"the scenario missed its moment: {otherwise}. Run it again")


def find_key(lab: Lab, bucket: str, fits: Callable[[list[int]], bool]) -> str:
    """The path of a key whose replicas fit."""
    key = next((key for key in map("aimed{}".format, range(1000)) if fits(lab.replicas(bucket, key))), None)
    require(key, "no key has the right replicas")
    return f"{bucket}/{key}"


def repeated_write(operator: Operator) -> None:
    """a replica stores a write and is cut off; the write is repeated, then deleted"""
    lab, value = operator.lab, "the-value-that-springs-the-trap"
    path, named = find_key(lab, ORDINARY, lambda replicas: replicas[:1] == [1]), {"Idempotency-Key": "once"}
    lab.tell_relay("trap", 1, value)
    first = show(lab, 1, "PUT", f"{path}?timeout=1s", value, named)
    require(lab.tell_relay("show") and first.json().get("maybe_applied"), "the write was not left in doubt")
    lab.say("node-1 has stored the write, and was cut off as it sent it on")
    operator.wait_until_down([1], through=2)
    second = show(lab, 2, "PUT", path, value, named)
    require(second.status == 204, "the second attempt has failed")
    deleted = show(lab, 2, "DELETE", path, headers={"If-Match": second.headers["etag"]})
    require(deleted.status == 204, "the delete has failed")
    operator.wait(4)
    lab.say("the network heals")
    lab.mend()
    until(lambda: lab.call(3, "GET", f"/v1/kv/{path}?consistency=all").status < 500, 30)
    last = show(lab, 3, "GET", f"{path}?consistency=all")
    require(last.status in (200, 300, 404), "the last read has failed")
    if value in last.text or base64.b64encode(value.encode()).decode() in last.text:
        operator.find("a write that was repeated under one Idempotency-Key came back after its delete")


def becoming_exact(operator: Operator) -> None:
    """two nodes are cut off while a bucket becomes exact"""
    lab, bucket = operator.lab, "chaos-new"
    # The members of the group depend on the bucket's name. A first, empty group shows who they are.
    lab.insist(1, "bucket", "set", bucket, "--exact", "true")
    until(lambda: len(lab.voters(bucket)) == 3, 20)
    require(len(voters := lab.voters(bucket)) == 3, "the group has not formed")
    lab.insist(1, "bucket", "set", bucket, "--exact", "false")
    operator.settle_before()
    (first, second, third), minority = voters, sorted(lab.members - set(voters))
    path = find_key(lab, bucket, lambda replicas: set(minority) < set(replicas))
    epoch = lab.view(first).get("epoch", 0)

    # The change asks all nodes whether the bucket is empty, closes it, asks again, and makes it exact.
    # The two pauses hold it until the minority has answered the second question.
    lab.pause(second)
    command = [str(lab.binary), "bucket", "set", bucket, "--exact", "true", "--node", lab.url(first)]
    change = lab.spawn(command, lab.folder / "change.log")
    time.sleep(0.5)
    lab.pause(third)
    lab.resume(second)
    until(lambda: all(lab.view(node).get("epoch", 0) > epoch for node in minority), 2, 0.02)
    time.sleep(0.3)
    lab.isolate(minority)
    lab.resume(third)
    lab.say(f"{names(minority)} are cut off while {bucket} becomes exact")
    change.wait()

    require(
        until(lambda: lab.call(first, "GET", f"/v1/buckets/{bucket}").json().get("exact"), 10),
        "it is not exact",
    )
    require(until(lambda: show(lab, first, "PUT", path, "ada").status == 204, 10, 1), "no write succeeds")
    if show(lab, minority[0], "GET", f"{path}?timeout=2s").status == 404:
        operator.find("a read at quorum misses a write of an exact bucket that was acknowledged before it")


def dead_link(operator: Operator) -> None:
    """the leader of an exact bucket loses its link to one other node"""
    lab = operator.lab
    # A new leader would end the fault by chance. Then the scenario begins again.
    for _ in range(3):
        lab.mend()
        operator.settle_before()
        leader = lab.leader(EXACT) or 0
        require(leader and operator.write(leader, EXACT), "the bucket has no leader")
        node = next(node for node in lab.voters(EXACT) if node != leader)
        lab.cut([leader], [node])
        # The nodes get time to notice it. Writes keep the group awake: an idle one elects another leader.
        end = time.monotonic() + 8
        lab.say(f"the leader node-{leader} and node-{node} can't reach each other")
        while time.monotonic() < end:
            operator.write(leader, EXACT)
            time.sleep(0.02)
        group = lab.call(leader, "GET", f"/v1/buckets/{EXACT}").json().get("group") or {}
        if group.get("leader") == f"node-{leader}":
            break
    else:
        require(False, "the bucket has elected another leader each time")
    responses = [show(lab, node, "PUT", f"{EXACT}/link?timeout=3s", "x") for _ in range(3)]
    if lab.is_ready(node) and all(response.status != 204 for response in responses):
        operator.find(
            f"node-{node} is ready and reaches a majority, but can't use an exact bucket: "
            f"{responses[-1].json().get('detail', 'no response')}"
        )


def split_in(phase: str, operator: Operator) -> None:
    lab, dice = operator.lab, random.Random(0)
    for _ in range(4):
        before = set(lab.members)
        lab.say(join(Aim(operator, sorted(before, reverse=True), dice)))
        until(lambda: lab.phase(1) in (phase, None), 30, 0.01)
        side = [2, *(before ^ lab.members)]
        lab.isolate(side)
        if lab.phase(1) == phase:
            lab.say(f"{names(side)} are cut off in the phase {phase}")
            operator.wait(8)
            return
        lab.mend()
        operator.settle_before()
    require(False, "each transition was over too soon")


def leavers_die(operator: Operator) -> None:
    """two voters of an exact bucket are cut off as they leave, take a write, and are lost"""
    lab, leader = operator.lab, operator.lab.leader(EXACT)
    require(len(lab.voters(EXACT)) == 3, "the group has not formed")
    *leavers, stays = sorted(lab.voters(EXACT), key=lambda node: node != leader)
    # The leader replaces the group's voters as soon as it learns of the new layout. The cut has to come
    # before that, but after the other nodes have adopted the layout. A delay makes this moment long enough.
    for node in leavers:
        lab.tell_relay("sicken", "slow", node, 100, 0)
    before = lab.layout_version(stays)
    lab.insist(stays, "cluster", "apply", *(f"--leave=node-{node}" for node in leavers), "--yes")
    lab.members -= set(leavers)
    require(until(lambda: lab.layout_version(stays) > before, 60, 0.005), "the layout has not changed")
    lab.isolate(leavers)
    for node in leavers:
        lab.tell_relay("sicken", "slow", node, 0, 0)
    lab.say(f"{names(leavers)} are cut off as they leave")
    require(until(lambda: operator.write(leavers[0], EXACT), 3), "the leavers no longer take writes")
    lab.say(f"node-{leavers[0]} has acknowledged a write. Now both are lost with their disks")
    lab.remove(leavers)
    operator.may_lose = True
    operator.labels |= {"It never will", "They are gone for good"}


def two_disks(operator: Operator) -> None:
    """two nodes lose their disks at once, and the operator has to accept the loss"""
    lab = operator.lab
    lab.kill([1, 2])
    for node in 1, 2:
        lab.disks[node].wipe()
    lab.say("node-1 and node-2 lose their disks")
    operator.may_lose = True


type Scenario = tuple[Callable[[Operator], None], str]

SCENARIOS: dict[str, Scenario] = {
    **{
        it.__name__.replace("_", "-"): (it, it.__doc__ or "")
        for it in (repeated_write, becoming_exact, dead_link, leavers_die, two_disks)
    },
    **{
        f"split-in-{phase}": (
            partial(split_in, phase),
            f"the network splits in the phase {phase} of a transition",
        )
        for phase in ("prepare", "switch", "finish")
    },
    "history": (history, history.__doc__ or ""),
}
