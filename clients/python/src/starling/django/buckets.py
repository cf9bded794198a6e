"""Turns the settings of a cache into buckets that have the right properties."""

import hashlib
import math
import os
import ssl
from collections.abc import Iterable, Mapping
from functools import cache
from time import monotonic
from typing import Any, NamedTuple

from django.core.exceptions import ImproperlyConfigured

from ..client import Bucket, Client
from ..entry import WHATEVER, Entry
from ..errors import Error, MaybeWritten, Refused, SomeFailed, Unavailable
from ..keys import MOST_KEY_BYTES
from ..nodes import log
from ..options import LEAST_TTL_SECONDS, MOST_TTL_SECONDS, Level, Ttl

# A drop removes a bucket's properties, so they are checked regularly.
_CHECK_EVERY_SECONDS = 10.0

_SECONDS = 5.0
# The default timeout of reads with `miss_if_down`. With less, one stalled node causes misses.
_QUICK_SECONDS = 2.0


class CacheOptions(NamedTuple):
    """The `OPTIONS` of a cache."""

    bucket: str | None = None
    exact: bool = False
    consistency: Level = "quorum"
    session_bucket: str = "django-sessions"
    token: str | None = None
    ca: str | None = None
    timeout: float | None = None
    miss_if_down: bool = False


class PreparedBucket:
    """A bucket of bytes that gets its properties when it is first used."""

    def __init__(
        self,
        client: Client,
        name: str,
        *,
        is_exact: bool,
        write_seconds: float,
        consistency: Level = "quorum",
    ) -> None:
        """Reads have the client's timeout."""
        self._client = client
        self._name = name
        self.is_exact = is_exact
        # Siblings can arise between a drop and the next check. All processes then choose the same one.
        self._reader = client.bytes(name, merge=max, consistency=consistency)
        self._bucket = client.bytes(name, merge=max, consistency=consistency, timeout=write_seconds)
        self._checked = -math.inf

    def open(self) -> Bucket[bytes, None]:
        """Raises `ImproperlyConfigured` if the bucket can't get its properties."""
        if monotonic() > self._checked + _CHECK_EVERY_SECONDS:
            self._check()
        return self._bucket

    def open_to_read(self) -> Bucket[bytes, None]:
        self.open()
        return self._reader

    def write(self, key: bytes, data: bytes, ttl: Ttl, replaces: Entry[Any] = WHATEVER) -> None:
        """Writes a key. With `replaces`, raises `Conflict` if the key has changed since that entry."""
        bucket = self.open()
        if not self.is_exact:
            bucket.put(key, data, ttl=ttl, replaces=replaces)
            return
        # After a drop, a plain write would succeed, and keep the bucket from becoming exact again.
        batch = bucket.atomic()
        batch.put(key, data, ttl=ttl, replaces=replaces)
        try:
            batch.commit()
        except Refused as refusal:
            if refusal.code != "not-exact":
                raise
            self._check()
            batch.commit()

    def increment(self, key: bytes, by: int) -> int | None:
        """Lets a node add to a stored counter. Returns `None` if the new number is no longer known."""
        bucket = self.open()
        if self.is_exact:
            return bucket.increment(key, "/n", by, if_exists=True)
        return bucket._run(bucket._calls.increment_stored(key, "/n", by))

    def _check(self) -> None:
        try:
            # Another process may be setting the bucket up too.
            if not self._is_ready() and (obstacle := self._configure()) and not self._is_ready():
                raise ImproperlyConfigured(f"can't set up the bucket {self._name}: {obstacle}")
        except Refused as refusal:
            advice = 'check LOCATION, and "token" and "ca" in OPTIONS'
            raise ImproperlyConfigured(f"can't use the bucket {self._name}: {advice}") from refusal
        self._checked = monotonic()

    def _is_ready(self) -> bool:
        present = self._client.request("GET", f"/v1/buckets/{self._name}").json()
        if present.get("documents"):
            raise ImproperlyConfigured(f"{self._name} is a document bucket: name another one in OPTIONS")
        return bool(present.get("exact") or (present.get("resolve") == "lww" and not self.is_exact))

    def _configure(self) -> str | None:
        """Gives the bucket its properties. If it can't, returns the reason and the advice."""
        flag = "--exact true" if self.is_exact else "--resolve lww"
        command = f"an administrator has to run: starling bucket set {self._name} {flag}"
        is_own = self._checked > -math.inf or self._name in ("django-cache", "django-sessions")
        if not is_own and not self.is_exact and any(self._bucket.keys()):
            return f"it has keys, whose siblings lww would hide. If they are not another program's, {command}"
        try:
            # `configure` would hold up a request for 30 s while a node is down.
            properties = {"exact": True} if self.is_exact else {"resolve": "lww"}
            self._client.request("PATCH", f"/v1/buckets/{self._name}", json=properties)
        except Refused as refusal:
            if refusal.code == "forbidden":
                return f"the token lacks the right admin, so {command}"
            return f"name an unused one in OPTIONS ({refusal})"
        return None


class Outage:
    """Decides whether a failed call of a cache counts as a miss."""

    def __init__(self, *, is_miss: bool) -> None:
        self._is_miss = is_miss
        self._logged = -math.inf

    def forgives(self, error: Error) -> bool:
        """Logs the errors that it forgives, but not each of a flood."""
        errors = error.errors.values() if isinstance(error, SomeFailed) else [error]
        if not self._is_miss or not all(isinstance(each, (Unavailable, MaybeWritten)) for each in errors):
            return False
        if monotonic() > self._logged + _CHECK_EVERY_SECONDS:
            self._logged = monotonic()
            log.warning("the cache is unreachable, so its calls count as misses: %s", error)
        return True


class Buckets(NamedTuple):
    cache: PreparedBucket
    sessions: PreparedBucket
    outage: Outage


def buckets_of(location: str | Iterable[str], given: Mapping[str, Any]) -> Buckets:
    """Django creates a cache for each thread and task. Caches with the same settings share one client."""
    if unknown := sorted(set(given) - set(CacheOptions._fields)):
        known = ", ".join(CacheOptions._fields)
        raise ImproperlyConfigured(f"Starling's cache has no option {unknown[0]!r}, only: {known}")
    try:
        nodes = location.replace(";", ",") if isinstance(location, str) else ",".join(location)
        return _connect(nodes, CacheOptions(**given))
    except (OSError, TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"check LOCATION and OPTIONS of Starling's cache: {error}") from error


@cache
def _connect(nodes: str, options: CacheOptions) -> Buckets:
    name = options.bucket or ("django-cache-exact" if options.exact else "django-cache")
    if name == options.session_bucket:
        raise ValueError("bucket and session_bucket have to differ, or clear() would end all sessions")
    for flag in ("exact", "miss_if_down"):
        if not isinstance(getattr(options, flag), bool):
            raise TypeError(f"{flag} is True or False, not {getattr(options, flag)!r}")
    if options.ca and not os.path.exists(options.ca):
        raise ValueError(f"ca names {options.ca}, which does not exist")
    if options.exact and options.consistency != "quorum":
        raise ValueError("an exact bucket needs the consistency level quorum")
    verify = ssl.create_default_context(cafile=options.ca) if options.ca else True

    seconds = _SECONDS if options.timeout is None else options.timeout
    # An outage must log nobody out, so sessions always get all retries.
    of_sessions = of_cache = Client(nodes, token=options.token, timeout=seconds, verify=verify)
    if options.miss_if_down:
        # Only reads give up early. A write may wait for a stalled replica, and its loss leaves an old value.
        read_seconds = _QUICK_SECONDS if options.timeout is None else options.timeout
        of_cache = Client(nodes, token=options.token, timeout=read_seconds, verify=verify)
        of_cache._sender.fail_fast()
    return Buckets(
        cache=PreparedBucket(
            of_cache, name, is_exact=options.exact, write_seconds=seconds, consistency=options.consistency
        ),
        sessions=PreparedBucket(of_sessions, options.session_bucket, is_exact=False, write_seconds=seconds),
        outage=Outage(is_miss=options.miss_if_down),
    )


def storable(key: str) -> bytes:
    """Ends a key with its hash if it would be empty or too long."""
    raw = key.encode("utf-8", "surrogatepass")
    if 0 < len(raw) < MOST_KEY_BYTES:
        return raw
    digest = hashlib.sha256(raw).hexdigest().encode()
    return raw[: MOST_KEY_BYTES - len(digest)] + digest


def ttl_of(seconds: float | None) -> Ttl:
    """The closest `ttl` that nodes accept. `None` also overrides the bucket's own `ttl`."""
    return "none" if seconds is None else min(max(seconds, LEAST_TTL_SECONDS), MOST_TTL_SECONDS)


def has_failed_condition(error: Error) -> bool:
    """Whether the last try of a write found the key in another state. An earlier try may still count."""
    return error.code in ("precondition-failed", "not-found")
