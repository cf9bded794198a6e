"""The order, targets and lengths of the faults. They depend on the seed, and on which node leads."""

import itertools
import random
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from .faults import FAULTS, SITE_FAULTS, Aim, Fault, Weight
from .lab import ALL_NODES
from .operators import Operator
from .verifier import EXACT_BUCKET


@dataclass(frozen=True)
class Blow:
    fault: Fault
    # All nodes in a random order. Those that don't run at the time are left out.
    nodes: list[int]
    # Whether the leader of the exact bucket, or with sites a puller, moves to the front of that order.
    aims_at_leader: bool
    seed: int


@dataclass(frozen=True)
class Round:
    blows: list[Blow]
    fault_seconds: float
    rest_seconds: float


def rounds(seed: int, chosen: Sequence[str]) -> Iterator[Round]:
    """Each fault leads one round before any fault leads a second one."""
    dice, faults = random.Random(seed), [FAULTS[name] for name in sorted(chosen) if name in FAULTS]
    of_links = [SITE_FAULTS[name] for name in sorted(chosen) if name in SITE_FAULTS]
    if not faults:
        faults, of_links = of_links, []
    # Link faults accompany most rounds. A separate generator keeps the seeds of runs without sites valid.
    link_dice, turn = random.Random(seed), [*of_links, None]
    companions = (it for _ in itertools.count() for it in link_dice.sample(turn, len(turn)))

    def blow(fault: Fault) -> Blow:
        return Blow(fault, dice.sample(ALL_NODES, len(ALL_NODES)), dice.random() < 0.3, dice.getrandbits(32))

    while faults:
        for first in dice.sample(faults, len(faults)):
            blows, partners = [blow(first)], [it for it in faults if go_together(first, it)]
            if partners and dice.random() < 0.5:
                blows.append(blow(dice.choice(partners)))
            if companion := next(companions):
                blows.append(blow(companion))
            yield Round(blows, dice.uniform(2, 7), dice.uniform(1, 3))


def go_together(first: Fault, second: Fault) -> bool:
    if first.weight is Weight.ALONE or second.weight is not Weight.SHORT:
        return False
    return first.weight is Weight.LASTING or (first.group == "network") != (second.group == "network")


def play(operators: Sequence[Operator], seed: int, chosen: Sequence[str], seconds: float) -> bool:
    """Plays rounds for `seconds`, at least one. Returns false if the cluster did not recover from one.

    Each site has an operator. The rounds go to the sites in turn.
    """
    end = time.monotonic() + seconds
    unplayed = set(chosen)
    for round, operator in zip(rounds(seed, chosen), itertools.cycle(operators)):
        lab = operator.lab
        is_heavy = round.blows[0].fault.weight is not Weight.SHORT
        if is_heavy and not operator.settle():
            return False
        leader = lab.puller() if lab.site else lab.leader(EXACT_BUCKET)
        for blow in round.blows:
            operator.revive()
            nodes = [node for node in blow.nodes if node in lab.running]
            nodes.sort(key=lambda node: not (blow.aims_at_leader and node == leader))
            if nodes or blow.fault.name in SITE_FAULTS:
                unplayed.discard(blow.fault.name)
                lab.say(
                    f"{blow.fault.name}: {blow.fault.begin(Aim(operator, nodes, random.Random(blow.seed)))}"
                )
        operator.wait(round.fault_seconds)
        lab.say("the faults end")
        lab.mend()
        if is_heavy and not operator.settle():
            return False
        if time.monotonic() + round.rest_seconds >= end:
            break
        operator.wait(round.rest_seconds)
    operators[0].wait(end - time.monotonic())
    if unplayed:
        operators[0].lab.say(f"the duration was too short for: {', '.join(sorted(unplayed))}")
    return True
