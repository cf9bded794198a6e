"""The options of calls, buckets and clients."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from typing import Any, Literal, NamedTuple, TypedDict
from urllib.parse import quote

from .keys import Key

type Level = Literal["one", "two", "three", "quorum", "all", "any"]
"""How many replicas have to answer. `any` is for writes: one durable copy, on whatever node."""

type Ttl = str | float | timedelta
"""How long a value lives: seconds as a number, a `timedelta`, or text such as `"30m"` and `"none"`."""

type Scalar = str | int | float | Decimal | bool | None
"""The value of an indexed field. `None` is JSON's `null`."""

LEAST_TTL_SECONDS = 0.001
MOST_TTL_SECONDS = timedelta(days=3650).total_seconds()
_LEAST_STALENESS_SECONDS = 0.001
_MOST_STALENESS_SECONDS = 3600


class ReadOptions(TypedDict, total=False):
    """The options of every call."""

    timeout: float
    """Seconds for the whole call, with all its tries."""
    consistency: Level
    """Defaults to the bucket's consistency level, and otherwise to `quorum`."""


class GetOptions(ReadOptions, total=False):
    """The options of `get`, `get_many` and lists."""

    max_staleness: str | float | timedelta | None
    """Replaces the consistency level: the read may miss the writes of this last period, such as `"10s"`."""


class WriteOptions(ReadOptions, total=False):
    """The options of a write."""

    ttl: Ttl
    """How long the value lives. Afterwards the key reads as deleted."""


class PutOptions(WriteOptions, total=False):
    """The options of `put` and `create`."""

    content_type: str | None
    """Stored instead of the content type of the bucket's format."""
    meta: Mapping[str, str] | None
    """Texts that are stored with the value, by their names."""


class EditOperations(TypedDict, total=False):
    """The operations of an edit. Paths are JSON Pointers, such as `"/address/city"`."""

    increment: Mapping[str, int] | None
    """Adds to integers. A missing one counts as 0."""
    add: Mapping[str, Sequence[Any]] | None
    """Appends elements to arrays, in place of equal ones."""
    remove: Mapping[str, Sequence[Any]] | None
    """Takes elements out of arrays."""
    set: Mapping[str, Any] | None
    """Replaces the values of fields."""
    delete: Sequence[str] | None
    """Removes fields."""
    expect: Mapping[str, Any]
    """In an exact bucket: the edit fails with `Conflict` unless the fields have these values before it.

    `None` also matches a missing field.
    """
    at_least: Mapping[str, float | Decimal]
    """In an exact bucket: the edit fails with `Conflict` if a number of the result is less."""
    at_most: Mapping[str, float | Decimal]
    """In an exact bucket: the edit fails with `Conflict` if a number of the result is greater."""


class EditOptions(EditOperations, WriteOptions, total=False):
    """The operations and options of `edit`."""


# The option names that each kind of call accepts.
OF_READS = tuple(ReadOptions.__annotations__)
OF_GETS = tuple(GetOptions.__annotations__)
OF_WRITES = tuple(WriteOptions.__annotations__)
OF_PUTS = tuple(PutOptions.__annotations__)
OF_EDITS = tuple(EditOperations.__annotations__)


class Selection(GetOptions, total=False):
    """The range and order of a list."""

    start: Key | None
    """The inclusive lower bound: a whole key, including the prefix."""
    end: Key | None
    """The exclusive upper bound: a whole key, including the prefix."""
    reverse: bool
    """Lists in descending order. Only for buckets with sorted keys."""


class FindOptions(TypedDict, total=False):
    """The options of a query. Its conditions are for the field after the equal ones."""

    start: Scalar
    """The inclusive lower bound. Only values of its type match. `None` is no bound."""
    end: Scalar
    """The exclusive upper bound. Only values of its type match, as with `start`."""
    prefix: str | None
    """Instead of bounds: the field is a string that begins with this text."""
    reverse: bool
    """The greatest values first."""
    timeout: float
    """Seconds for each page, with all its tries."""


class Options(NamedTuple):
    """The effective options of a call."""

    timeout: float = 5.0
    consistency: str | None = None
    ttl: str | None = None
    max_staleness: str | None = None

    def having(self, given: Mapping[str, Any], *names: str) -> Options:
        """Overrides these options with `given`. Raises `TypeError` or `ValueError` for invalid ones.

        `names` are the arguments that the call accepts. If empty, all options are accepted.
        """
        check_names(given, names or self._fields)
        changes = {name: _check(name, value) for name, value in given.items() if value is not None}
        return self._replace(**changes) if changes else self

    @property
    def for_reads(self) -> str:
        """The query parameters of a read. `any` becomes `one`, because a read needs a replica."""
        if self.max_staleness is not None:
            return f"&max_staleness={self.max_staleness}"
        level = "one" if self.consistency == "any" else self.consistency
        return f"&consistency={level}" if level else ""

    @property
    def for_writes(self) -> str:
        """The query parameters of a write, except `ttl`."""
        return f"&consistency={self.consistency}" if self.consistency else ""


def check_names(given: Iterable[str], names: Sequence[str]) -> None:
    """Raises `TypeError` for an unknown argument."""
    for name in given:
        if name not in names:
            raise TypeError(f"there is no {name!r} here, only: {', '.join(names)}")


def _check(name: str, value: Any) -> Any:
    if name == "timeout":
        if isinstance(value, bool) or not isinstance(value, (int, float)):
            raise TypeError(f"timeout is a number of seconds, not {value!r}")
        if not value > 0:
            raise ValueError(f"timeout is more than 0 seconds, not {value!r}")
        return float(value)
    if name == "ttl":
        return check_ttl(value)
    if name == "max_staleness" and not isinstance(value, str):
        return _check_staleness(value)
    if not isinstance(value, str):
        raise TypeError(f"{name} is text, not {value!r}")
    return quote(value, safe="")


def _check_staleness(bound: Any) -> str:
    seconds = bound.total_seconds() if isinstance(bound, timedelta) else bound
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)):
        raise TypeError(f"max_staleness is seconds, a timedelta, or text such as '10s', not {bound!r}")
    if not _LEAST_STALENESS_SECONDS <= seconds <= _MOST_STALENESS_SECONDS:
        raise ValueError(f"max_staleness is {bound!r}: use 1 ms to 1 h")
    return f"{timedelta(seconds=seconds) // timedelta(milliseconds=1)}ms"


def check_ttl(ttl: Any) -> str:
    """The parameter for a time to live. Raises `TypeError` and `ValueError` for a wrong one."""
    if isinstance(ttl, str):
        return quote(ttl, safe="")
    seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else ttl
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)):
        raise TypeError(f"ttl is a number of seconds, a timedelta, or text such as '30m', not {ttl!r}")
    if not seconds >= LEAST_TTL_SECONDS:
        raise ValueError(f"ttl is {ttl!r}, but the least is 1 ms; 'none' stands for no expiry")
    if seconds > MOST_TTL_SECONDS:
        raise ValueError(f"ttl is {ttl!r}, but the most is 3650 days from now; 'none' stands for no expiry")
    return f"{round(seconds * 1000)}ms"
