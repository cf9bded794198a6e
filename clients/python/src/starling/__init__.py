"""The client of Starling, a leaderless key-value store.

A client knows the nodes, a bucket knows what its values are, an entry is a value with what was seen beside
it. `Bucket.update` is the way to change something.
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
