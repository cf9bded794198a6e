"""The errors that calls raise. Each says what to do."""

from collections.abc import Mapping, Sequence
from typing import Any

# `entry` imports this module.
lazy from .entry import Entry


class Error(Exception):
    """The base class of all errors of a call."""

    code: str | None
    """The error code of the last response. `None` if no node responded."""
    request_id: str | None
    """Names the request in the nodes' logs."""
    maybe_applied: bool
    """Whether the write may have been applied despite the error."""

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
        # By default, unpickling passes only the positional arguments to the constructor.
        return _restore, (type(self), self.args, self.__dict__)


def _restore(kind: type[Error], arguments: tuple[Any, ...], attributes: dict[str, Any]) -> Error:
    error = kind.__new__(kind, *arguments)
    error.__dict__.update(attributes)
    return error


class Conflict(Error):
    """The write's condition failed, because another writer was faster."""

    keys: Sequence[str] = ()
    """After an atomic batch: the keys whose conditions have failed."""
    field: str | None = None
    """The path of the `expect` or the bound that has failed. In a batch, that of the first failure."""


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
    """No node completed the request in time. A write was certainly not applied, and can be retried."""


class MaybeWritten(Error):
    """The outcome of the write is unknown. It may still be applied later.

    Either the call timed out, or a retry failed its condition, which proves nothing about the earlier try.
    """


class Siblings(Error):
    """The key holds several values that were written at the same time, and the bucket can't merge them."""

    entry: Entry[Any]
    """The entry that was read. Choose one of `entry.siblings`, and write it with `replaces=entry`."""

    def __init__(self, message: str, *, entry: Entry[Any]) -> None:
        super().__init__(message)
        self.entry = entry


class InvalidValue(Error, ValueError):
    """The stored value is not in the bucket's format, such as plain text in a JSON bucket."""

    key: str
    """The key, in the form of `Entry.key`."""
    data: bytes
    """The stored bytes. `Bucket.put` replaces them, and a bucket of `db.bytes` reads them."""

    def __init__(self, message: str, *, key: str, data: bytes) -> None:
        super().__init__(message)
        self.key = key
        self.data = data


class SomeFailed(Error):
    """Some keys of a call with many keys have failed. All others are done."""

    errors: Mapping[str, Error]
    """The error of each failed key."""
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
