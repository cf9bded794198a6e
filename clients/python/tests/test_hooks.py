"""Models, dates and open bounds, against real nodes."""

from datetime import UTC, date, datetime, timedelta

import pytest

import starling

from .cluster import Cluster

pytestmark = pytest.mark.cluster


def test_hooks_convert_the_values_of_all_calls(cluster: Cluster) -> None:
    db, first, second = starling.Client(cluster.urls, timeout=60), date(2027, 1, 1), date(2027, 1, 2)
    days = db.json("days", default=first, merge=max, encode=date.isoformat, decode=date.fromisoformat)
    days.update("a", lambda entry: setattr(entry, "value", entry.value + timedelta(days=1)))
    days.put("a", first, context="none")
    days.put_many({"b": first})
    assert {entry.key: entry.value for entry in days.list()} == {"a": second, "b": first}
    assert db.json("days").get("b").value == "2027-01-01"
    db.json("days").put("b", 7)
    with pytest.raises(starling.InvalidValue, match="decode has raised TypeError"):
        days.get("b")


def test_modified_is_the_time_of_the_write(cluster: Cluster) -> None:
    notes, second = starling.Client(cluster.urls, timeout=60).text("dated"), timedelta(seconds=1)
    before = datetime.now(UTC)
    notes.put("a", "")
    for entry in [notes.get("a"), *notes.list()]:
        assert entry.modified and before - second <= entry.modified <= datetime.now(UTC)


def test_none_is_no_bound(cluster: Cluster) -> None:
    sizes = starling.Client(cluster.urls, timeout=60).json("sizes")
    sizes.configure(indexes={"by-n": {"fields": ["/n"]}})
    sizes.put_many({"a": {"n": 1}, "b": {"n": 2}})
    assert list(sizes.find_keys("by-n", start=2, end=None)) == ["b"]
    assert list(sizes.find_keys("by-n", start=None, end=2)) == ["a"]
    assert sorted(sizes.keys(start=None, end=None)) == ["a", "b"]
