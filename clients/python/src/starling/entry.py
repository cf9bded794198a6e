"""Entries: values with their version information."""

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from email.utils import parsedate_to_datetime
from typing import Any, Generic, Literal, NamedTuple, TypeVar

from .attributes import Attributes
from .errors import InvalidValue, Siblings
from .values import Body, Values

# Type parameters can't declare their variance. Checkers would infer an invariant entry and a covariant draft.
T_co = TypeVar("T_co", covariant=True)
Drafted = TypeVar("Drafted")


class _Unread:
    """Marks a value that is not decoded yet. A class keeps its identity when copied or pickled."""


# The default of `replaces`. Not `None`, so that an unset variable can't make a write unconditional.
WHATEVER: Any = sentinel("WHATEVER")


class Seen(NamedTuple):
    """The version information that a node reports for a key."""

    versions: int = 0
    """The number of concurrent versions, including tombstones."""
    version: str | None = None
    etag: str | None = None
    context: str | None = None
    expires: str | None = None
    revision: int | None = None
    staleness: float | None = None


class Entry(Generic[T_co]):  # noqa: UP046 - see `T_co`.
    """A key's value with its version, expiry and siblings. False if the key is missing.

    An entry is `Present` or `Missing`, so type checkers know what `value` is after `if entry:`.
    """

    __slots__ = ("_bodies", "_value", "_values", "key", "seen")

    key: str
    """The key. Invalid UTF-8 bytes appear as lone surrogates (PEP 383)."""
    seen: Seen
    """The key's version information."""

    def __init__(
        self, key: str, seen: Seen, bodies: Sequence[Body], values: Values[T_co], value: Any = _Unread
    ) -> None:
        self.key = key
        self.seen = seen
        self._bodies = bodies
        self._values = values
        self._value = value

    @property
    def exists(self) -> bool:
        """Whether the key holds a value."""
        return bool(self._bodies)

    def __bool__(self) -> bool:
        return self.exists

    @property
    def value(self) -> T_co:
        """The value. Siblings are merged, and a missing key has the bucket's default.

        Raises `Siblings` if there are several values and the bucket has no merge function. Raises
        `InvalidValue` if the stored bytes are not in the bucket's format.
        """
        self.read()
        return self._value  # type: ignore[no-any-return]

    @value.setter
    def value(self, value: T_co) -> None:  # type: ignore[misc]  # Only drafts are changed, and those are invariant.
        self._value = value

    def read(self) -> None:
        """Decodes the value now, so that any error is raised early."""
        if self._value is _Unread:
            self._value = self._merged()

    def _merged(self) -> Any:
        if not self._bodies:
            return self._values.default()
        if len(self._bodies) > 1 and not self._values.can_merge:
            raise Siblings(
                f"{self.key!r} holds {len(self._bodies)} values that were written at the same time: give the "
                "bucket a merge function, or write one of error.entry.siblings with replaces=error.entry",
                entry=self,
            )
        return self._values.merged(self.siblings)

    @property
    def siblings(self) -> list[T_co]:
        """All concurrent values: usually one, and none for a missing key."""
        return [self._decoded(body) for body in self._bodies]

    def _decoded(self, body: Body) -> T_co:
        try:
            return self._values.decode(body)
        except ValueError as error:
            said = f"the value of {self.key!r} can't be read as {self._values.form.name}: {error}"
            raise InvalidValue(said, key=self.key, data=body.data) from error

    @property
    def content_type(self) -> str | None:
        """The content type of the value, or of the latest sibling. `None` for a missing key."""
        return attributes_of(self).content_type

    @property
    def meta(self) -> Mapping[str, str]:
        """The metadata of the value, or of the latest sibling. Names are in lower case."""
        return dict(attributes_of(self).meta)

    @property
    def version(self) -> str | None:
        """The id of the version, if there is exactly one."""
        return self.seen.version

    @property
    def revision(self) -> int | None:
        """In an exact bucket, the number of the write. A later write of the bucket has a greater one."""
        return self.seen.revision

    @property
    def staleness(self) -> float | None:
        """After a read with `max_staleness`, its proven age in seconds. 0 after a quorum read."""
        return self.seen.staleness

    @property
    def counters(self) -> Mapping[str, int]:
        """After an edit in an atomic batch, the incremented numbers by their paths. Otherwise empty."""
        return {}

    @property
    def expires(self) -> datetime | None:
        """When the value expires. `None` if it never does."""
        return _parse_date(self.seen.expires)

    @property
    def modified(self) -> datetime | None:
        """When the value or its latest sibling was written. `None` for a missing key, and after a write."""
        return _parse_date(max((body.modified for body in self._bodies), default=None))

    def __repr__(self) -> str:
        return f"<Entry {self.key!r} with {len(self._bodies)} values>"


def _parse_date(text: str | None) -> datetime | None:
    if text and text.endswith("GMT"):
        return parsedate_to_datetime(text)
    return datetime.fromisoformat(text) if text else None


def attributes_of(entry: Entry[Any]) -> Attributes:
    """The attributes that a value keeps when it is updated. Of siblings, the latest one counts."""
    bodies = sorted(entry._bodies, key=lambda body: body.modified)
    return bodies[-1].attributes if bodies else Attributes()


def rewritten(entry: Entry[Any]) -> Body:
    """The entry's value, as it replaces the stored one. It keeps its attributes."""
    body = entry._values.form.to_body(entry.value, attributes_of(entry))
    return body._replace(encoding=entry._values.kept_encoding(entry._bodies, body.data))


class Present(Entry[T_co]):
    """The entry of a key that holds a value."""

    __slots__ = ()

    def __bool__(self) -> Literal[True]:
        return True


class Edited(Present[T_co]):
    """The entry of an edit in an atomic batch. The key has a value, but the response does not contain it."""

    __slots__ = ("_counters",)

    def __init__(self, key: str, seen: Seen, counters: Mapping[str, int], values: Values[T_co]) -> None:
        super().__init__(key, seen, [], values)
        self._counters = counters

    @property
    def exists(self) -> bool:
        return True

    @property
    def counters(self) -> Mapping[str, int]:
        return self._counters

    def _merged(self) -> Any:
        raise ValueError(
            f"the edit of {self.key!r} returns only counters: add a get to the batch for the value"
        )


class Missing(Entry[T_co]):
    """The entry of a key that holds nothing. Its value is the bucket's default."""

    __slots__ = ()

    def __bool__(self) -> Literal[False]:
        return False


type Found[T, D = T] = Present[T] | Missing[D]
"""The entry of a key that may be missing. `D` is the type of the bucket's default, or `None` without one."""


class Draft(Entry[Drafted]):
    """An entry that a function changes for `update`."""

    __slots__ = ("is_deleted",)

    def __init__(self, entry: Entry[Drafted]) -> None:
        super().__init__(entry.key, entry.seen, entry._bodies, entry._values)
        self.is_deleted = False

    def delete(self) -> None:
        """Marks the key for deletion, regardless of `value`."""
        self.is_deleted = True


class Page[T]:
    """Some keys of a list."""

    def __init__(self, entries: list[Present[T]], following: str | None) -> None:
        self.entries = entries
        """The entries of this page. A page may be empty even if more follow."""
        self.next = following
        """The cursor of the next page; `None` after the last one."""

    def __iter__(self) -> Iterator[Present[T]]:
        return iter(self.entries)

    def __len__(self) -> int:
        return len(self.entries)

    def __repr__(self) -> str:
        return f"<Page of {len(self)} entries{', more follow' if self.next else ''}>"
