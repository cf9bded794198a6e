"""Chooses the order of the nodes, and pauses those that fail or are slow."""

import itertools
import logging
import math
import threading
from collections.abc import Callable, Iterable
from enum import Enum
from typing import NamedTuple
from urllib.parse import urlsplit

import httpx

from .pace import LONGEST_PAUSE_SECONDS, Pace, Work, patience_beside

log = logging.getLogger("starling")

FIRST_PAUSE_SECONDS = 1.0
# The timeout for probing a node after its pause.
PROBE_SECONDS = 0.25

MOST_CONNECTIONS = 32
# The most open calls of one node, while another node is not paused.
_MOST_AT_ONE_NODE = MOST_CONNECTIONS * 3 // 4

_PORTS = {"http": 80, "https": 443}


class Address(NamedTuple):
    """The URL of a node."""

    scheme: str
    host: str
    port: int
    path: str = ""

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.scheme}://{host}:{self.port}{self.path}"


def parse_addresses(nodes: str | Iterable[str]) -> list[Address]:
    """Reads URLs, in a list or with commas between them."""
    texts = nodes.split(",") if isinstance(nodes, str) else list(nodes)
    addresses = [_parse_address(text.strip()) for text in texts if text.strip()]
    if not addresses:
        raise ValueError("name at least one node, such as http://localhost:7070")
    return addresses


def _parse_address(text: str) -> Address:
    url = urlsplit(text)
    if url.scheme not in _PORTS or not url.hostname:
        remedy = "write https://HOST:PORT, or http://HOST:PORT to send data and tokens unencrypted"
        raise ValueError(f"{text!r} is not a node's address: {remedy}")
    if url.username or url.query or url.fragment:
        raise ValueError("the address of a node has no user, query or fragment; a token goes to token=")
    port = url.port or _PORTS[url.scheme]
    try:
        encoded = httpx.URL(text)
    except httpx.InvalidURL as error:
        raise ValueError(f"{text!r} is not the address of a node: {error}") from error
    return Address(url.scheme, encoded.raw_host.decode(), port, encoded.raw_path.decode().rstrip("/"))


class Standing(Enum):
    """Whether a node may get a request now."""

    OPEN = "send the request"
    DUE = "its pause is over: ask first whether it is back"
    PAUSED = "ask others before it"


class Node:
    """A node's address and health."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self.name = str(address)
        self.resumes_at = 0.0
        self.pause_seconds = 0.0
        self.probed_until = 0.0
        self.is_silent = False
        """Whether the last attempt got no response."""
        self.slow_until = 0.0
        """When the latest pause for slowness ends. No response ends it earlier."""
        self.paces = [Pace() for _ in Work]
        self.open_calls: set[object] = set()
        """A set needs no lock, unlike a counter."""

    def is_paused(self, now: float) -> bool:
        return self.resumes_at > now or self.slow_until > now


class Route:
    """The nodes that one call has not asked yet."""

    __slots__ = ("first", "has_skipped", "last", "probed", "skips_paused")

    def __init__(self, first: list[Node], last: list[Node], skips_paused: bool) -> None:
        self.first = first
        self.last = last
        """Paused nodes."""
        self.skips_paused = skips_paused
        """Whether paused nodes get no request, even if there are no others."""
        self.probed: Node | None = None
        """A node whose probe has just succeeded. It comes next."""
        self.has_skipped = False
        """Whether a node was left out."""

    def __bool__(self) -> bool:
        return bool(self.first or self.last or self.probed)


def _open_calls(node: Node) -> int:
    return len(node.open_calls)


class Nodes:
    """All nodes of a client. Safe for threads."""

    def __init__(self, addresses: Iterable[Address], now: Callable[[], float]) -> None:
        self._now = now
        self._nodes = [Node(address) for address in addresses]
        self._turns = itertools.count()
        self._lock = threading.Lock()

    def route(self, *, skips_paused: bool = False) -> Route:
        """Orders the nodes round robin, with paused nodes last."""
        now = self._now()
        is_open: list[Node] = []
        paused: list[Node] = []
        for node in self._nodes:
            (paused if node.is_paused(now) else is_open).append(node)
        if paused:
            paused.sort(key=lambda node: max(node.resumes_at, node.slow_until))
        turn = next(self._turns) % (len(is_open) or 1)
        return Route(is_open[turn:] + is_open[:turn], paused, skips_paused)

    def take_next(self, route: Route) -> tuple[Node, Standing] | None:
        """Removes the node that a call asks next: the first one with the fewest open calls."""
        if route.probed is not None:
            node, route.probed = route.probed, None
            return node, Standing.OPEN
        while route.first:
            node = min(route.first, key=_open_calls)
            route.first.remove(node)
            standing = self.standing(node)
            if standing is Standing.PAUSED:
                route.last.append(node)
            elif standing is Standing.DUE or not self._is_crowded(node):
                return node, standing
            else:
                route.has_skipped = True
        while route.last:
            node = route.last.pop(0)
            if not route.skips_paused and not self._is_crowded(node):
                return node, Standing.PAUSED
            route.has_skipped = True
        return None

    def _is_crowded(self, node: Node) -> bool:
        """Whether the remaining connections have to stay free for other nodes."""
        if len(node.open_calls) < _MOST_AT_ONE_NODE:
            return False
        now = self._now()
        return any(other is not node and not other.is_paused(now) for other in self._nodes)

    def patience(self, node: Node, work: Work, now: float) -> float:
        """The time after which an attempt at this node is slow. Infinite if there is no node to compare."""
        least = math.inf
        for other in self._nodes:
            usual = other.paces[work].usual_seconds
            if usual is not None and usual < least and other is not node and not other.is_paused(now):
                least = usual
        return patience_beside(least)

    def record(self, node: Node, work: Work, began: float, is_slow: bool) -> None:
        """Records the time of an attempt, and pauses a node that stays slow."""
        now = self._now()
        seconds = node.paces[work].record(began, now, is_slow)
        if seconds is None:
            return
        with self._lock:
            # If all nodes get slow at once, half of them have to stay in use.
            paused = sum(other.is_paused(now) for other in self._nodes)
            if 2 * (paused + 1) > len(self._nodes) or node.is_paused(now):
                return
            node.slow_until = now + seconds
        log.warning("%s is paused for %g s: it is much slower than the others", node.name, seconds)

    def standing(self, node: Node) -> Standing:
        """Whether a node may get a request now. Only one caller is told to probe it."""
        now = self._now()
        if not node.is_silent:
            return Standing.PAUSED if node.is_paused(now) else Standing.OPEN
        with self._lock:
            if node.is_paused(now):
                return Standing.PAUSED
            if not node.is_silent:
                return Standing.OPEN
            if node.probed_until > now:
                return Standing.PAUSED
            # The claim expires, so the node is not stuck if the probe is abandoned.
            node.probed_until = now + PROBE_SECONDS
            return Standing.DUE

    def answered(self, node: Node) -> None:
        """Records a response. A busy node stays paused until its pause ends."""
        if node.resumes_at == 0.0:
            return
        with self._lock:
            if node.resumes_at == 0.0 or (not node.is_silent and node.resumes_at > self._now()):
                return
            node.is_silent, node.pause_seconds, node.resumes_at = False, 0.0, 0.0
        log.info("%s is back", node.name)

    def lost(self, node: Node, began: float, reason: str) -> None:
        """Records that a request sent at `began` got no response. Doubles the node's pause.

        Ignores requests sent before the end of a pause, so simultaneous failures count once.
        """
        with self._lock:
            if began < node.resumes_at:
                return
            doubled = max(2 * node.pause_seconds, FIRST_PAUSE_SECONDS)
            node.pause_seconds = min(doubled, LONGEST_PAUSE_SECONDS)
            node.resumes_at = self._now() + node.pause_seconds
            node.is_silent = True
        log.warning("%s is paused for %g s: %s", node.name, node.pause_seconds, reason)

    def busy(self, node: Node, seconds: float, reason: str) -> None:
        """Pauses a busy node for the time that it requested."""
        with self._lock:
            was_paused = node.is_paused(self._now())
            node.resumes_at = self._now() + seconds
            node.is_silent, node.pause_seconds = False, 0.0
        if not was_paused:
            log.warning("%s is paused for %g s: %s", node.name, seconds, reason)
