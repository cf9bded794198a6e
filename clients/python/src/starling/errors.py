"""The errors that calls raise. Each says what to do."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .entry import Entry


class Error(Exception):
    """What all errors of a call have in common."""

    code: str | None
    """Names the error for programs, as the last answer did; `None` where no node answered."""
    request_id: str | None
    """Names the request in the nodes' logs."""
    maybe_applied: bool
    """Whether the write may be stored all the same."""

    def __init__(
        self,
        message: str,
        *,
        code: str | None = None,
        request_id: str | None = None,
        maybe_applied: bool = False,
    ) -> None:
        super().__init__(message)
        self.code = code
        self.request_id = request_id
        self.maybe_applied = maybe_applied

    def __reduce__(self) -> tuple[Any, ...]:
        # Exceptions are made anew from their positional arguments alone, when they come from another process.
        return _restore, (type(self), self.args, self.__dict__)


def _restore(kind: type[Error], arguments: tuple[Any, ...], attributes: dict[str, Any]) -> Error:
    error = kind.__new__(kind, *arguments)
    error.__dict__.update(attributes)
    return error


class Conflict(Error):
    """The key holds something else than the write asks for: another writer was faster."""

    keys: Sequence[str] = ()
    """After an atomic batch: the keys whose conditions have failed."""


class Refused(Error):
    """A node refuses the request as it is, or no node has a trusted certificate. A retry does not help."""

    status: int
    """The HTTP status of the answer."""

    def __init__(self, message: str, *, status: int = 0, **about: Any) -> None:
        super().__init__(message, **about)
        self.status = status


class NotUnique(Refused):
    """Another key has the same values in a unique index. Nothing was written.

    That is certain also after a lost response: nodes remember the result of an earlier try.
    """

    index: str
    """The name of the index."""

    def __init__(self, message: str, *, index: str, request_id: str | None = None) -> None:
        super().__init__(message, status=409, code="not-unique", request_id=request_id)
        self.index = index


class Unavailable(Error):
    """No node did it in time. A write was surely not done, and can be repeated."""


class MaybeWritten(Error):
    """Time is up, and nobody knows whether the write was done. It may still be done after this."""


class Siblings(Error):
    """The key holds several values that were written at the same time, and the bucket can't merge them."""

    entry: Entry[Any]
    """What was read: choose one of `entry.siblings`, and write it with `replaces=entry`."""

    def __init__(self, message: str, *, entry: Entry[Any]) -> None:
        super().__init__(message)
        self.entry = entry


class InvalidValue(Error, ValueError):
    """What a key holds is not a value of this bucket, such as plain text in a bucket of JSON."""

    key: str
    """The key, as entries have it."""
    data: bytes
    """What is stored. `Bucket.put` replaces it, and a bucket of `db.bytes` reads it."""

    def __init__(self, message: str, *, key: str, data: bytes) -> None:
        super().__init__(message)
        self.key = key
        self.data = data


class SomeFailed(Error):
    """Some keys of a call with many keys have failed. All others are done."""

    errors: Mapping[str, Error]
    """What went wrong with each key that has failed."""
    done: list[Any]
    """The entries that `get_many` could read."""

    def __init__(self, message: str, *, errors: Mapping[str, Error], done: list[Any] | None = None) -> None:
        super().__init__(message, maybe_applied=any(error.maybe_applied for error in errors.values()))
        self.errors = errors
        self.done = done or []

    @property
    def keys(self) -> list[str]:
        """The keys that have failed."""
        return list(self.errors)
