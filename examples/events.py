"""An event log: each change is kept, so every earlier state can be computed again.

Each event is a key with its version, and never changes. A projection computes a state from the events.
Its snapshot holds a state and the version of that state in one value, so no event is applied twice.

Needs: an exact bucket.
Gives up: appends to one log take turns, and dates are only as good as the writers' clocks.

    ./scripts/example.sh events
"""

import contextlib
import secrets
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import takewhile
from typing import Any, NamedTuple

import starling


class Event(NamedTuple):
    version: int
    date: float
    data: Any


class View(NamedTuple):
    """The state after all events up to `version`."""

    version: int
    state: dict[str, Any]


class Log:
    def __init__(self, db: starling.Client, name: str, clock: Callable[[], float] = time.time) -> None:
        if "/" in name:
            raise ValueError("the name of a log can't contain a slash")
        self.name, self.clock = name, clock
        self.bucket: starling.Bucket[Any] = db.json("event-logs")
        self.bucket.configure(exact=True)

    def append(self, event_id: str, data: Any, expected: int) -> bool:
        """Appends an event if the log has the expected version. An empty log has version 0.

        Returns whether the log has an event with this id. After an error, call it again with the same id.
        """
        date = self.clock()
        if expected != 0:
            previous = self.bucket.get(self._key(expected))
            if not previous:
                raise ValueError(f"the log has no version {expected}")
            date = max(date, previous.value["date"])  # This writer's clock may be behind.
        event, id_key = Event(expected + 1, date, data), f"{self.name}/ids/{event_id}"
        batch = self.bucket.atomic()
        batch.create(self._key(event.version), event._asdict())
        batch.create(id_key, event.version)
        try:
            batch.commit()
            return True
        except starling.Conflict as conflict:
            return id_key in conflict.keys  # Either this is a repeated call, or another writer was faster.

    def events(self, after: int = 0) -> Iterator[Event]:
        for entry in self.bucket.list(f"{self.name}/events/", start=self._key(after + 1)):
            yield Event(**entry.value)

    def _key(self, version: int) -> str:
        return f"{self.name}/events/{version:016}"  # Keys are sorted as text.


class Projection:
    def __init__(self, log: Log, name: str, apply: Callable[[dict[str, Any], Event], None]) -> None:
        """`apply` changes the state, and depends only on its arguments. A new function needs a new name."""
        self.log, self.apply = log, apply
        self.key = f"{log.name}/snapshots/{name}"

    def current(self, snapshot_every: int = 100) -> View:
        """Applies the events after the snapshot. Stores a new snapshot if there were at least this many."""
        stored = self.log.bucket.get(self.key)
        snapshot = View(**stored.value) if stored else View(0, {})
        view = self._replay(snapshot, self.log.events(after=snapshot.version))
        if view.version - snapshot.version >= snapshot_every:
            with contextlib.suppress(starling.Conflict):  # Another reader or a rebuild was faster.
                self.log.bucket.put(self.key, view._asdict(), replaces=stored)
        return view

    def at(self, date: float) -> View:
        """Replays the events up to and including this date, in seconds since 1970."""
        return self._replay(View(0, {}), takewhile(lambda event: event.date <= date, self.log.events()))

    def rebuild(self) -> View:
        """Replays all events, and replaces the snapshot. Writers and readers can continue meanwhile."""
        view = self._replay(View(0, {}), self.log.events())
        self.log.bucket.put(self.key, view._asdict())
        return view

    def _replay(self, start: View, events: Iterable[Event]) -> View:
        version, state = start
        for event in events:
            self.apply(state, event)
            version = event.version
        return View(version, state)


def add_cents(state: dict[str, Any], event: Event) -> None:
    state["cents"] = state.get("cents", 0) + event.data["cents"]


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    log = Log(starling.Client(nodes), f"account-{secrets.token_hex(4)}")
    balance = Projection(log, "balance", add_cents)
    log.append("salary", {"cents": 1000}, expected=0)
    payday = next(log.events()).date

    seen = balance.current(snapshot_every=1)
    for who in ("ada", "alan"):
        is_done = log.append(f"cash-for-{who}", {"cents": -700}, expected=seen.version)
        print(f"{who} sees version {seen.version}, and takes 700 cents:", "done" if is_done else "refused")
    print("now, from the snapshot:", balance.current().state["cents"])
    print("on payday:", balance.at(payday).state["cents"])
    print("built again from all events:", balance.rebuild().state["cents"])


if __name__ == "__main__":
    main()
