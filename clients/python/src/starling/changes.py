"""Follows the changes of a bucket, and waits for the change of one key."""

from collections.abc import Iterator, Mapping
from typing import Any

from .answers import Answer
from .calls import Calls
from .entry import Entry, Found, Missing
from .errors import Unavailable
from .keys import Key, encode, path_of
from .nodes import log
from .options import OF_READS
from .readings import entry_of, key_in, listed_entry, seen_in_item
from .requests import Deadline, Request
from .steps import Steps, Wait

# How long one request waits. A node that hangs is noticed only after this time.
_POLL_SECONDS = 15.0
# Nodes count in milliseconds.
_LEAST_SECONDS = 0.002
_PAUSE_SECONDS = 0.25
# A position grows with the cluster, and proxies limit the length of a URL.
_MAX_URL_POSITION_CHARS = 2000


class ChangePage[T, D = T]:
    """Keys that have changed, each in its latest state."""

    def __init__(self, entries: list[Found[T, D]], following: str, *, reset: bool, caught_up: bool) -> None:
        self.entries = entries
        """The changed keys. The entry of a deleted key is false. There may be none."""
        self.next = following
        """The position after this page. Store it once the page is handled, and pass it as `since`."""
        self.reset = reset
        """A copy of all keys begins. Once `caught_up` is true, keys that have not come since are gone."""
        self.caught_up = caught_up
        """No further change is waiting."""

    def __iter__(self) -> Iterator[Found[T, D]]:
        return iter(self.entries)

    def __repr__(self) -> str:
        return f"<ChangePage of {len(self.entries)} entries>"


class Follower[T]:
    """Reads one page of changes after the other, through any node."""

    def __init__(self, calls: Calls[T], prefix: Key, since: str | None, given: Mapping[str, Any]) -> None:
        if since is not None and not isinstance(since, str):
            raise TypeError(f"since is 'now', 'beginning' or the `next` of a page, not {since!r}")
        self._calls = calls
        self._options = calls.options.having(given, "prefix", "since", "timeout")
        self._query = "&values=true" + (f"&prefix={encode(prefix)}" if prefix else "")
        self._since = since or "now"
        # The first request does not wait. If its node died, the changes since "now" would be missed.
        self._wait_seconds = 0.0

    def next_page(self) -> Steps[ChangePage[T, Any]]:
        """Tries until a node responds. Raises `Refused`."""
        while True:
            try:
                page = yield from self._ask()
            except Unavailable as error:
                log.warning("the changes of %s are requested again: %s", self._calls.bucket, error)
                yield Wait(_PAUSE_SECONDS)
                continue
            if not (page.entries or page.caught_up) and page.next == self._since:
                yield Wait(_PAUSE_SECONDS)  # Too few replicas are up.
            self._since, self._wait_seconds = page.next, _POLL_SECONDS if page.caught_up else 0.0
            return page

    def _ask(self) -> Steps[ChangePage[T, Any]]:
        page = (yield from self._send()).json()
        entries = [self._entry(change) for change in page["changes"]]
        return ChangePage(entries, page["next"], reset=page["reset"], caught_up=page["caught_up"])

    def _send(self) -> Steps[Answer]:
        sender, path = self._calls.sender, f"/v1/changes/{self._calls.bucket}"
        waits_until = sender.now() + self._wait_seconds
        deadline = Deadline(self._options.timeout, waits_until)
        if len(self._since) > _MAX_URL_POSITION_CHARS:
            headers = [("Content-Type", "text/plain")]
            request = Request("POST", path, self._query, headers, self._since.encode())
        else:
            request = Request("GET", path, f"{self._query}&since={encode(self._since)}")
        request.waits_until = waits_until
        return (yield from sender.send(request, deadline))

    def _entry(self, change: Mapping[str, Any]) -> Found[T, Any]:
        if change["deleted"]:
            return Missing(key_in(change), seen_in_item(change, 0), [], self._calls.values)
        return listed_entry(change, None, self._calls.values)


def wait_for_change[T](
    calls: Calls[T], entry: Found[T, Any], seconds: float, given: Mapping[str, Any]
) -> Steps[Found[T, Any]]:
    """Returns the key's new entry, or `entry` itself if the key has not changed in time."""
    options = calls.options.having(given, "entry", "seconds", *OF_READS)
    _check_wait(entry, seconds)
    if entry.exists and entry.seen.etag is None:  # Its write met another write.
        return (yield from calls.get(entry.key, given))
    headers = [("If-None-Match", entry.seen.etag)] if entry.exists and entry.seen.etag else []
    end = calls.sender.now() + seconds
    while True:
        request = Request("GET", path_of(calls.bucket, entry.key), options.for_reads, headers)
        request.waits_until = min(end, calls.sender.now() + _POLL_SECONDS)
        answer = yield from calls.send([entry.key], request, Deadline(options.timeout, request.waits_until))
        if answer.status != 304 and (entry.exists or not answer.is_missing):
            changed = entry_of(answer, entry.key, calls.values)
            changed.read()
            return changed
        if end - calls.sender.now() < _LEAST_SECONDS:
            return entry
        if calls.sender.now() < request.waits_until - _PAUSE_SECONDS:
            yield Wait(_PAUSE_SECONDS)  # The node is stopping, and responds without waiting.


def _check_wait(entry: object, seconds: object) -> None:
    if not isinstance(entry, Entry):
        raise TypeError(f"wait takes an entry that was read or written, not {entry!r}: use get(key) first")
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)):
        raise TypeError(f"seconds is a number, not {seconds!r}")
    if not seconds > 0:
        raise ValueError(f"seconds is more than 0, not {seconds!r}")
