"""The client of Starling, a leaderless key-value store.

A client holds the connections to the nodes. A bucket has keys with one value type. An entry is a key's value
with its version, expiry and siblings. Use `Bucket.update` to change a value.
"""

from .async_client import AsyncBucket, AsyncClient
from .atomic import AsyncAtomic, Atomic
from .changes import ChangePage
from .client import Bucket, Client
from .entry import Draft, Entry, Missing, Page, Present
from .errors import (
    Conflict,
    Error,
    InvalidValue,
    MaybeWritten,
    NotUnique,
    Refused,
    Siblings,
    SomeFailed,
    Unavailable,
)

__all__ = [
    "AsyncAtomic",
    "AsyncBucket",
    "AsyncClient",
    "Atomic",
    "Bucket",
    "ChangePage",
    "Client",
    "Conflict",
    "Draft",
    "Entry",
    "Error",
    "InvalidValue",
    "MaybeWritten",
    "Missing",
    "NotUnique",
    "Page",
    "Present",
    "Refused",
    "Siblings",
    "SomeFailed",
    "Unavailable",
]
