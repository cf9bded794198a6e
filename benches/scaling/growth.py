"""Changes the size of a cluster while nodes are killed."""

import random
import time
from collections.abc import Callable, Collection, Sequence
from itertools import pairwise

from chaos.calls import until

from .cluster import SEEDS, Cluster, StepError, members, name

# These nodes never leave, because `verify` and new nodes use them.
FOUNDERS = range(1, SEEDS + 1)
DOWN_SECONDS = 2, 7
MOST_AUTO_JOINERS = 4

type Say = Callable[[str], None]


def named(nodes: Sequence[int]) -> str:
    return ", ".join(map(name, nodes)) if len(nodes) <= 4 else f"{len(nodes)} nodes"


def batches(start: int, end: int, count: int) -> list[int]:
    """Splits a change of size into at most `count` batches that each change it by the same factor."""
    sizes = [round(start * (end / start) ** (step / count)) for step in range(count + 1)]
    return [abs(after - before) for before, after in pairwise(sizes) if after != before]


class Killer:
    """Kills one node at a time, and starts it again. Acts only in `tick`."""

    def __init__(self, cluster: Cluster, every_seconds: float, chance: random.Random, say: Say) -> None:
        self.cluster, self.every_seconds, self.chance, self.say = cluster, every_seconds, chance, say
        self.victim: int | None = None
        self.restart_at = 0.0
        self.kill_at = self.next_kill()
        self.kills = 0
        self.kills_in_transitions = 0

    def next_kill(self) -> float:
        return time.monotonic() + self.every_seconds * self.chance.uniform(0.5, 1.5)

    def tick(self, settled_nodes: Collection[int], phase: str | None) -> None:
        """Only `settled_nodes` have to become ready. A candidate or a node that has left never does."""
        self.recover(settled_nodes)
        if self.victim is None and time.monotonic() >= self.kill_at:
            self.kill(phase)

    def kill(self, phase: str | None) -> None:
        self.victim = self.chance.choice(sorted(self.cluster.running))
        self.cluster.stop(self.victim)
        self.restart_at = time.monotonic() + self.chance.uniform(*DOWN_SECONDS)
        self.kill_at = self.next_kill()
        self.kills += 1
        self.kills_in_transitions += phase is not None
        self.say(f"{name(self.victim)} is killed" + (f" in the phase {phase}" if phase else ""))

    def recover(self, settled_nodes: Collection[int]) -> None:
        if self.victim is None or time.monotonic() < self.restart_at:
            return
        if self.victim not in self.cluster.running:
            self.cluster.start(self.victim)
            self.say(f"{name(self.victim)} starts again")
        elif self.victim not in settled_nodes or self.cluster.is_ready(self.victim):
            self.victim = None
            # A transition needs some time with all nodes up. Otherwise frequent kills would starve it.
            self.kill_at = max(self.kill_at, time.monotonic() + self.every_seconds / 2)

    def restart_now(self) -> None:
        self.restart_at = 0
        self.recover(())

    def forget(self, nodes: Collection[int]) -> None:
        if self.victim in nodes:
            self.victim = None


class Growth:
    def __init__(self, cluster: Cluster, kill_every: float, seed: int, say: Say) -> None:
        self.cluster, self.say = cluster, say
        self.chance = random.Random(seed)
        self.killer = Killer(cluster, kill_every, random.Random(seed), say)
        self.members = set(FOUNDERS)
        self.last_refusal = ""

    def grow_to(self, size: int) -> None:
        """Adds nodes in up to three commands. Before the last one, some nodes add themselves."""
        by_themselves = min(MOST_AUTO_JOINERS, max(1, (size - len(self.members)) // 3))
        counts = batches(len(self.members), size - by_themselves, 3)
        for count in counts[:-1]:
            self.join(count)
        self.auto_join(by_themselves)
        for count in counts[-1:]:
            self.join(count)

    def shrink_to(self, size: int) -> None:
        for count in batches(len(self.members), size, 2):
            self.leave(count)

    def join(self, count: int) -> None:
        nodes = self.cluster.start_candidates(count)
        self.say(f"adding {named(nodes)}")
        self.reach(self.members | set(nodes), self.cluster.join_arguments(nodes))

    def auto_join(self, count: int) -> None:
        nodes = self.cluster.start_candidates(count, auto_join=True)
        self.say(f"starting {named(nodes)} with auto_join")
        self.reach(self.members | set(nodes), [])

    def leave(self, count: int) -> None:
        nodes = sorted(self.chance.sample(sorted(self.members - set(FOUNDERS)), count))
        self.say(f"removing {named(nodes)}")
        self.reach(self.members - set(nodes), self.cluster.begin_leaving(nodes))
        self.killer.forget(nodes)
        for node in self.cluster.running.keys() & nodes:
            self.cluster.stop(node)

    def reach(self, goal: set[int], arguments: Sequence[str]) -> None:
        """Waits until `goal` are the members. Repeats the command, because a kill may make it fail."""
        began, phase = time.monotonic(), None

        def is_reached() -> bool:
            nonlocal phase
            self.cluster.check_processes(may_end=self.members - goal)
            self.killer.tick(self.members & goal, phase)
            through = next(node for node in FOUNDERS if node != self.killer.victim)
            if not (view := self.cluster.view(through)):
                return False
            before, phase = phase, (view["transition"] or {}).get("phase")
            if phase and phase != before:
                self.say(f"phase {phase}")
            if not phase and members(view) != goal and arguments:
                self.try_to_apply(arguments, through)
            return not phase and members(view) == goal

        if not until(is_reached, self.cluster.timeout, 0.5):
            state = f"phase {phase}" if phase else self.last_refusal or "no transition runs"
            raise StepError(f"no cluster of {len(goal)} nodes within {self.cluster.timeout} s: {state}")
        self.members, self.last_refusal = goal, ""
        self.say(f"the cluster has {len(goal)} nodes, after {time.monotonic() - began:.1f} s")

    def try_to_apply(self, arguments: Sequence[str], through: int) -> None:
        try:
            self.cluster.command("cluster", "apply", *arguments, "--yes", through=through)
        except StepError as error:
            if str(error) != self.last_refusal:
                self.say(f"will be repeated: {error}")
            self.last_refusal = str(error)

    def end_faults(self) -> None:
        def has_recovered() -> bool:
            self.killer.recover(self.members)
            return self.killer.victim is None

        self.cluster.wait("the last killed node is ready", has_recovered)
