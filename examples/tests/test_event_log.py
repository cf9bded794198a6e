"""The event log keeps its promises while a node dies, responses are lost and clocks differ."""

from functools import partial
from threading import Barrier
from typing import Any
from unittest.mock import patch

import pytest
import starling
from conftest import TIMEOUT_SECONDS, Load
from events import Event, Log, Projection, View


def collect(state: dict[str, Any], event: Event) -> None:
    """Keeps all data in order, so that a lost, doubled or moved event changes the state."""
    state.setdefault("seen", []).append(event.data)


def view_of(*data: object) -> View:
    return View(len(data), {"seen": list(data)} if data else {})


def test_one_of_two_concurrent_appends_wins(db: starling.Client, load: Load) -> None:
    pairs: dict[int, Barrier] = {}
    winners: dict[int, int] = {}

    def append(number: int) -> None:
        pair = number // 2
        log = Log(db, f"race-{pair}")
        pairs.setdefault(pair, Barrier(2)).wait(TIMEOUT_SECONDS)
        has_won = log.append(f"{number}", number, expected=0)
        assert log.append(f"{number}", number, expected=0) == has_won
        if has_won:
            assert winners.setdefault(pair, number) == number

    for pair in range(load(append) // 2):
        assert [event.data for event in Log(db, f"race-{pair}").events()] == [winners[pair]]


def test_each_event_counts_once_in_live_and_rebuilt_projections(db: starling.Client, load: Load) -> None:
    log = Log(db, "load")
    live = Projection(log, "live", collect)
    views: list[View] = []

    def append(number: int) -> None:
        while not log.append(f"{number}", number, live.current(snapshot_every=5).version):
            pass
        view = live.current() if number % 7 else live.rebuild()
        assert number in view.state["seen"]
        assert log.append(f"{number}", number, view.version)
        views.append(view)

    calls = load(append)
    data = [event.data for event in log.events()]
    assert sorted(data) == list(range(calls))
    assert all(view == view_of(*data[: view.version]) for view in views)
    assert live.current() == live.rebuild() == Projection(log, "new", collect).current() == view_of(*data)


@pytest.mark.parametrize("arrival", ["early", "late", "never"])
def test_an_append_with_an_unknown_outcome_can_be_repeated(db: starling.Client, arrival: str) -> None:
    log = Log(db, f"unknown-{arrival}")
    live, first_try = Projection(log, "live", collect), log.bucket.atomic()
    with (
        patch.object(type(log.bucket), "atomic", return_value=first_try),
        patch.object(type(first_try), "commit", side_effect=starling.MaybeWritten("no response")),
        pytest.raises(starling.MaybeWritten),
    ):
        log.append("a", "a", expected=0)
    if arrival == "early":
        first_try.commit()
    assert log.append("a", "a", live.current().version)
    assert log.append("b", "b", expected=1)
    if arrival == "late":
        with pytest.raises(starling.Conflict):
            first_try.commit()
    assert log.append("a", "a", expected=0)
    assert live.current() == view_of("a", "b")


def test_replay_up_to_a_date_is_a_prefix_although_clocks_differ(db: starling.Client) -> None:
    for version, now in enumerate([10, 30, 20, 5, 40]):
        assert Log(db, "clocks", clock=partial(float, now)).append(f"{version}", version, expected=version)
    live = Projection(Log(db, "clocks"), "live", collect)
    live.rebuild()
    assert [event.date for event in live.log.events()] == [10, 30, 30, 30, 40]
    for date, count in {5: 0, 10: 1, 20: 1, 30: 4, 39: 4, 40: 5}.items():
        assert live.at(date) == view_of(*range(count))


def test_a_snapshot_spares_the_events_before_it(db: starling.Client) -> None:
    log, applied = Log(db, "snapshot"), []
    live = Projection(log, "live", lambda _, event: applied.append(event.version))
    for version in range(3):
        assert log.append(f"{version}", None, expected=version)
        applied.clear()
        live.current(snapshot_every=2)
    assert applied == [3]


def test_a_slow_reader_cannot_undo_a_rebuild(db: starling.Client) -> None:
    log = Log(db, "repair")
    live = Projection(log, "live", collect)
    assert log.append("a", "a", expected=0) and log.append("b", "b", expected=1)
    log.bucket.put(live.key, view_of("wrong")._asdict())

    def collect_during_a_rebuild(state: dict[str, Any], event: Event) -> None:
        live.rebuild()
        collect(state, event)

    slow = Projection(log, "live", collect_during_a_rebuild)
    assert slow.current(snapshot_every=1) == view_of("wrong", "b")
    assert live.current() == view_of("a", "b")


def test_gaps_and_nested_names_are_rejected(db: starling.Client) -> None:
    for expected in (-1, 1):
        with pytest.raises(ValueError, match="no version"):
            Log(db, "empty").append("a", "a", expected)
    with pytest.raises(ValueError, match="slash"):
        Log(db, "empty/events")
