"""The faults of a random run. Each function begins one, and says what it did. `Lab.mend` ends it."""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto

from .calls import until
from .lab import ALL_NODES, Lab, names
from .operators import ORDINARY, Operator
from .sickness import FOR_EVER_MS
from .verifier import BUCKETS


class Weight(Enum):
    """Says what a fault may be combined with, so that the manual's promises still hold."""

    # Ends with `mend`, and loses nothing that is durable. Goes with any other fault, except those below.
    SHORT = auto()
    # Loses one copy or begins a transition. Needs a healthy cluster, and goes with short faults.
    LASTING = auto()
    # Needs a healthy cluster, and all other nodes throughout.
    ALONE = auto()


@dataclass
class Aim:
    operator: Operator
    # The running nodes. A fault takes its targets from the beginning.
    nodes: list[int]
    dice: random.Random
    # If set, a sick node is sick and healthy by turns, for this long each.
    flap_ms: int = 0

    @property
    def lab(self) -> Lab:
        return self.operator.lab

    @property
    def buckets(self) -> Sequence[str]:
        return self.lab.shared_buckets or BUCKETS

    def sicken(self, kind: str, amounts: Sequence[int]) -> str:
        return self.lab.tell_relay("sicken", kind, self.nodes[0], self.dice.choice(amounts), self.flap_ms)

    def link(self) -> list[str]:
        """This site and another one, in a random order."""
        return self.dice.sample([self.lab.site, self.dice.choice(self.lab.other_sites)], 2)


@dataclass(frozen=True)
class Fault:
    name: str
    group: str
    weight: Weight
    text: str
    begin: Callable[[Aim], str]


FAULTS: dict[str, Fault] = {}
# The faults of the link between two sites. Only a run with several sites has them.
SITE_FAULTS: dict[str, Fault] = {}
# These faults need the library of disk.c in the nodes.
PRELOADED = frozenset({"power-cut", "power-cut-all", "disk-full", "slow-sync", "hang", "slow-read", "flap"})


def fault(
    group: str, weight: Weight = Weight.SHORT
) -> Callable[[Callable[[Aim], str]], Callable[[Aim], str]]:
    def register(begin: Callable[[Aim], str]) -> Callable[[Aim], str]:
        name = begin.__name__.replace("_", "-")
        known = SITE_FAULTS if group == "sites" else FAULTS
        known[name] = Fault(name, group, weight, begin.__doc__ or "", begin)
        return begin

    return register


def kill_nodes(aim: Aim, count: int) -> str:
    aim.lab.kill(aim.nodes[:count])
    return names(aim.nodes[:count])


@fault("process")
def kill(aim: Aim) -> str:
    """SIGKILL for one node"""
    return kill_nodes(aim, 1)


@fault("process")
def kill_several(aim: Aim) -> str:
    """SIGKILL for two or three nodes"""
    return kill_nodes(aim, aim.dice.randint(2, 3))


@fault("process")
def kill_all(aim: Aim) -> str:
    """SIGKILL for all nodes"""
    return kill_nodes(aim, len(aim.nodes))


@fault("process")
def pause(aim: Aim) -> str:
    """SIGSTOP for one node"""
    aim.lab.pause(aim.nodes[0])
    return names(aim.nodes[:1])


@fault("process")
def clock(aim: Aim) -> str:
    """the clock of one node jumps by up to an hour, and back"""
    seconds = aim.dice.choice([1, 30, 3600]) * aim.dice.choice([-1, 1])
    aim.lab.shift_clock(aim.nodes[0], seconds * 1000)
    return f"node-{aim.nodes[0]}, by {seconds:+} s"


@fault("network")
def isolate(aim: Aim) -> str:
    """one node reaches no other node"""
    aim.lab.isolate(aim.nodes[:1])
    return names(aim.nodes[:1])


@fault("network")
def split(aim: Aim) -> str:
    """two nodes reach only each other"""
    aim.lab.isolate(aim.nodes[:2])
    return f"{names(aim.nodes[:2])} from the others"


@fault("network")
def bridge(aim: Aim) -> str:
    """two groups can't reach each other, and one node reaches both"""
    aim.lab.cut(aim.nodes[:2], aim.nodes[3:])
    return f"{names(aim.nodes[:2])} from {names(aim.nodes[3:])}"


@fault("network")
def link(aim: Aim) -> str:
    """two nodes can't reach each other"""
    aim.lab.cut(aim.nodes[:1], aim.nodes[1:2])
    return names(aim.nodes[:2])


@fault("network")
def one_way(aim: Aim) -> str:
    """one node only sends, or only receives"""
    one, others = aim.nodes[:1], aim.nodes[1:]
    if aim.dice.random() < 0.5:
        aim.lab.cut_one_way(others, one)
        return f"{names(one)} receives nothing"
    aim.lab.cut_one_way(one, others)
    return f"nothing from {names(one)} arrives"


@fault("network")
def slow(aim: Aim) -> str:
    """the messages of one node are up to 400 ms late"""
    return aim.sicken("slow", [20, 100, 400])


@fault("network")
def loss(aim: Aim) -> str:
    """up to 30 % of all packets between nodes are lost; needs root and nftables"""
    percent = aim.dice.choice([5, 15, 30])
    aim.lab.lose_packets(percent)
    return f"{percent} %"


@fault("sick")
def slow_sync(aim: Aim) -> str:
    """each fsync of one node takes up to 500 ms; needs a C compiler"""
    return aim.sicken("slow-sync", [30, 150, 500])


@fault("sick")
def hang(aim: Aim) -> str:
    """the fsyncs of one node hang; needs a C compiler"""
    return aim.sicken("slow-sync", [FOR_EVER_MS])


@fault("sick")
def slow_read(aim: Aim) -> str:
    """one node restarts with empty caches, and its disk reads take up to 500 ms; needs a C compiler"""
    lab, node = aim.lab, aim.nodes[0]
    lab.kill([node])
    lab.start(node)
    until(lambda: lab.is_ready(node), 5)
    return aim.sicken("slow-read", [20, 100, 500])


@fault("sick")
def starve(aim: Aim) -> str:
    """one node is stopped for up to 98 % of every 100 ms"""
    return aim.sicken("starve", [70, 90, 98])


@fault("sick")
def flap(aim: Aim) -> str:
    """one of these, or `slow`, comes and goes every 0.2 to 1.5 s; needs a C compiler"""
    begin = aim.dice.choice([slow, slow_sync, hang, slow_read, starve])
    return begin(replace(aim, flap_ms=aim.dice.choice([200, 700, 1500])))


def cut_power(aim: Aim, count: int) -> str:
    # The newest acknowledged writes are most at risk, so the cut follows some at once.
    for _ in range(10):
        if not aim.operator.write(aim.nodes[0], ORDINARY):
            break
    killed = kill_nodes(aim, count)
    for node in aim.nodes[:count]:
        aim.lab.tell_relay("forget", node)
        aim.lab.disks[node].cut_power(aim.dice)
    return killed


@fault("disk")
def power_cut(aim: Aim) -> str:
    """one or two nodes die, and lose what was not synced; needs a C compiler"""
    return cut_power(aim, aim.dice.randint(1, 2))


@fault("disk")
def power_cut_all(aim: Aim) -> str:
    """the same for all nodes"""
    return cut_power(aim, len(aim.nodes))


@fault("disk")
def disk_full(aim: Aim) -> str:
    """the disks of one or two nodes have no room; needs a C compiler"""
    nodes = aim.nodes[: aim.dice.randint(1, 2)]
    for node in nodes:
        aim.lab.disks[node].full.touch()
    return names(nodes)


@fault("disk", Weight.LASTING)
def wipe(aim: Aim) -> str:
    """one node loses its disk"""
    node, is_rebuilt = aim.nodes[0], aim.dice.random() < 0.5
    aim.lab.kill([node])
    aim.lab.disks[node].wipe()
    aim.lab.start(node, *(["--rebuild"] if is_rebuilt else []))
    return f"node-{node}, which starts {'with' if is_rebuilt else 'without'} --rebuild"


@fault("disk", Weight.ALONE)
def snapshot(aim: Aim) -> str:
    """one node is restored from a snapshot that is 3 s old"""
    lab, node = aim.lab, aim.nodes[0]
    lab.pause(node)
    lab.disks[node].take_snapshot()
    lab.resume(node)
    aim.operator.wait(3)
    lab.kill([node])
    lab.disks[node].restore_snapshot()
    lab.start(node)
    return names([node])


@fault("disk", Weight.ALONE)
def flip(aim: Aim) -> str:
    """one bit of a data file is flipped"""
    lab, node = aim.lab, aim.nodes[0]
    # The first restart moves the data from the log into data files. The second one empties the caches.
    lab.kill([node])
    lab.start(node)
    until(lambda: lab.is_ready(node), 30)
    lab.kill([node])
    bit = lab.disks[node].flip_bit(aim.dice)
    lab.start(node)
    if not bit:
        return f"node-{node} has no data file yet"
    lab.flipped[node] = bit
    return f"node-{node}, byte {bit.place} of {bit.file.name}"


@fault("topology", Weight.LASTING)
def join(aim: Aim) -> str:
    """a node joins; if there are six, one leaves"""
    lab = aim.lab
    if len(lab.members) == len(ALL_NODES):
        return leave(aim)
    node = min(set(ALL_NODES) - lab.members)
    lab.start(node)
    lab.insist(aim.nodes[-1], "cluster", "apply", "--join", f"node-{node}", "--yes")
    lab.members.add(node)
    return f"node-{node} joins"


@fault("topology", Weight.LASTING)
def leave(aim: Aim) -> str:
    """a node leaves; if too few would remain, one joins"""
    lab, node = aim.lab, aim.nodes[0]
    if len(lab.members) <= max(4, *(lab.bucket(bucket).get("n", 3) for bucket in aim.buckets)):
        return join(aim)
    lab.insist(aim.nodes[-1], "cluster", "apply", "--leave", f"node-{node}", "--yes")
    lab.members.remove(node)
    return f"node-{node} leaves"


@fault("topology", Weight.LASTING)
def change_n(aim: Aim) -> str:
    """a bucket gets 3, 4 or 5 replicas"""
    lab, bucket = aim.lab, aim.dice.choice(aim.buckets)
    n = aim.dice.choice([n for n in (3, 4, 5) if n <= len(lab.members) and n != lab.bucket(bucket).get("n")])
    lab.insist(aim.nodes[-1], "bucket", "set", bucket, "--n", str(n), "--yes")
    return f"{bucket} gets {n} replicas"


@fault("sites")
def site_cut(aim: Aim) -> str:
    """two sites can't reach each other"""
    a, b = aim.link()
    aim.lab.tell_site_relay("cut", f"{a}:{b}", f"{b}:{a}")
    return f"{a} from {b}"


@fault("sites")
def site_one_way(aim: Aim) -> str:
    """changes flow between two sites in one direction only"""
    a, b = aim.link()
    aim.lab.tell_site_relay("block", f"{a}:{b}")
    return f"{a} can't pull from {b}"


@fault("sites")
def site_slow(aim: Aim) -> str:
    """a round trip between two sites takes up to 2 s"""
    (a, b), ms = aim.link(), aim.dice.choice([100, 500, 2000])
    aim.lab.tell_site_relay("round-trip", f"{a}:{b}", ms)
    return f"{ms} ms between {a} and {b}"
