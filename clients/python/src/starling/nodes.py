"""Chooses the order of the nodes, and pauses those that fail."""

from __future__ import annotations

import itertools
import logging
import threading
from collections import deque
from collections.abc import Iterable
from enum import Enum
from typing import Callable, NamedTuple
from urllib.parse import urlsplit

import httpx

from .forks import renew_after_fork

log = logging.getLogger("starling")

FIRST_PAUSE_SECONDS = 1.0
LONGEST_PAUSE_SECONDS = 30.0
# The timeout for probing a node after its pause.
PROBE_SECONDS = 0.25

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
        raise ValueError(f"{text!r} is not a node's address: write it as http://localhost:7070")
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

    __slots__ = ("address", "is_silent", "name", "pause_seconds", "probed_until", "resumes_at")

    def __init__(self, address: Address) -> None:
        self.address = address
        self.name = str(address)
        self.resumes_at = 0.0
        self.pause_seconds = 0.0
        self.probed_until = 0.0
        self.is_silent = False
        """Whether the last attempt got no response."""


class Route:
    """The order in which one call asks the nodes."""

    __slots__ = ("first", "last")

    def __init__(self, first: Iterable[Node], last: Iterable[Node]) -> None:
        self.first = deque(first)
        self.last = deque(last)


class Nodes:
    """All nodes of a client. Safe for threads."""

    def __init__(self, addresses: Iterable[Address], now: Callable[[], float]) -> None:
        self._addresses = list(addresses)
        self._now = now
        self.renew()
        renew_after_fork(self)

    def renew(self) -> None:
        """Resets after a fork. A lock held by another thread would never be released in the child."""
        self._nodes = [Node(address) for address in self._addresses]
        self._turns = itertools.count()
        self._lock = threading.Lock()

    def route(self) -> Route:
        """Orders the nodes round robin, with paused nodes last."""
        now = self._now()
        is_open = [node for node in self._nodes if node.resumes_at <= now]
        turn = next(self._turns) % (len(is_open) or 1)
        paused = () if len(is_open) == len(self._nodes) else (n for n in self._nodes if n.resumes_at > now)
        return Route(is_open[turn:] + is_open[:turn], sorted(paused, key=lambda node: node.resumes_at))

    def standing(self, node: Node) -> Standing:
        """Whether a node may get a request now. Only one caller is told to probe it."""
        if not node.is_silent and node.resumes_at == 0.0:
            return Standing.OPEN
        with self._lock:
            now = self._now()
            if node.resumes_at > now:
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
            was_paused = node.resumes_at > self._now()
            node.resumes_at = self._now() + seconds
            node.is_silent, node.pause_seconds = False, 0.0
        if not was_paused:
            log.warning("%s is paused for %g s: %s", node.name, seconds, reason)
