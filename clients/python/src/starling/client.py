"""The blocking client."""

import builtins
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Unpack

import httpx

from .atomic import Atomic
from .blocking import Driver
from .changes import ChangePage, Follower, wait_for_change
from .emptying import clear, drop
from .entry import WHATEVER, Draft, Entry, Found, Page, Present
from .keys import Key
from .many import BucketCalls, Items
from .opening import Opening
from .options import (
    EditOptions,
    FindOptions,
    GetOptions,
    PutOptions,
    ReadOptions,
    Scalar,
    Selection,
    Ttl,
    WriteOptions,
)
from .properties import configure
from .queries import Query
from .raw import Parts, send_raw


class Bucket[T, D = T]:
    """A bucket whose values are of one kind. `Client.json`, `text` and `bytes` open it.

    Its type is `Bucket[Job]` with a `default`, and `Bucket[Job, None]` without one.
    """

    def __init__(self, driver: Driver, calls: BucketCalls[T]) -> None:
        self._run = driver.run
        self._calls = calls

    def get(self, key: Key, **options: Unpack[GetOptions]) -> Found[T, D]:
        """Reads a key. The entry of a missing key is false, and has the bucket's default as its value."""
        return self._run(self._calls.get(key, options))

    def update(
        self, key: Key, function: Callable[[Draft[T | D]], object], **options: Unpack[WriteOptions]
    ) -> Found[T, D]:
        """Reads a key, lets `function` modify `entry.value`, and writes it back if the key is unchanged.

        Retries on a conflict, so `function` may run several times. `entry.delete()` deletes the key. If
        nothing changes, nothing is written. Raises `TypeError` if `function` returns a new value instead of
        changing `entry.value`. The value keeps its content type and its metadata.
        """
        return self._run(self._calls.update(key, function, options))

    def put(
        self,
        key: Key,
        value: T,
        *,
        replaces: Entry[Any] = WHATEVER,
        if_exists: bool = False,
        context: str | None = None,
        **options: Unpack[PutOptions],
    ) -> Present[T]:
        """Overwrites a key. With `replaces`, raises `Conflict` if the key has changed since that entry.

        With `if_exists`, raises `Conflict` if the key has no value.
        """
        return self._run(self._calls.put(key, value, options, replaces, context, if_exists))

    def create(self, key: Key, value: T, **options: Unpack[PutOptions]) -> Present[T]:
        """Writes a new key. Raises `Conflict` if the key exists."""
        return self._run(self._calls.create(key, value, options))

    def delete(
        self,
        key: Key,
        *,
        replaces: Entry[Any] = WHATEVER,
        if_exists: bool = False,
        **options: Unpack[ReadOptions],
    ) -> None:
        """Deletes a key. With `replaces`, raises `Conflict` if the key has changed since that entry.

        With `if_exists`, raises `Conflict` if the key has no value.
        """
        self._run(self._calls.delete(key, options, replaces, if_exists))

    def touch(
        self, key: Key, ttl: Ttl, *, replaces: Entry[Any] = WHATEVER, **options: Unpack[ReadOptions]
    ) -> bool:
        """Sets a value to expire `ttl` from now, without resending it. Returns whether the key exists.

        With `replaces`, raises `Conflict` if the key has changed since that entry.
        """
        return self._run(self._calls.touch(key, ttl, options, replaces))

    def edit(
        self,
        key: Key,
        *,
        replaces: Entry[Any] = WHATEVER,
        if_exists: bool = False,
        **options: Unpack[EditOptions],
    ) -> dict[str, int]:
        """Changes parts of a JSON object without reading it. Returns the incremented numbers by their paths.

        The bucket needs the property `documents` or `exact`. Raises `Conflict` if `expect` or a bound fails,
        or if the key has changed since the entry in `replaces`. With `if_exists`, it also does if the key has
        no value.
        """
        return self._run(self._calls.edit(key, options, replaces, if_exists))

    def increment(
        self, key: Key, path: str, by: int = 1, *, if_exists: bool = False, **options: Unpack[WriteOptions]
    ) -> int:
        """Adds to the integer at a path such as `"/visits"`, as `edit` does. Returns the new number."""
        return self._run(self._calls.increment(key, path, by, options, if_exists))

    def get_many(self, keys: Iterable[Key], **options: Unpack[GetOptions]) -> builtins.list[Found[T, D]]:
        """Reads many keys, and returns their entries in the same order. Raises `SomeFailed`."""
        return self._run(self._calls.get_many(keys, options))

    def put_many(self, items: Items[T], **options: Unpack[WriteOptions]) -> None:
        """Overwrites many keys, in order but not atomically. Raises `SomeFailed`."""
        self._run(self._calls.put_many(items, options))

    def delete_many(self, keys: Iterable[Key], **options: Unpack[ReadOptions]) -> None:
        """Deletes many keys. Raises `SomeFailed`."""
        self._run(self._calls.delete_many(keys, options))

    def clear(self, **options: Unpack[ReadOptions]) -> None:
        """Deletes all keys, and keeps the bucket's properties. Keys that are written meanwhile may stay."""
        self._run(clear(self._calls, options))

    def drop(self, *, timeout: float | None = None) -> None:
        """Removes the bucket with its keys and properties for good. Needs every node, and the right `admin`.

        `timeout` defaults to 30 s, or to the bucket's longer one.
        """
        self._run(drop(self._calls, timeout))

    def changes(
        self, prefix: Key = "", *, since: str | None = None, timeout: float | None = None
    ) -> Iterator[ChangePage[T, D]]:
        """Follows the keys that begin with `prefix`, page after page, until the caller stops.

        `since` is `"now"` (the default), `"beginning"`, or the `next` of a page. Pages may be empty. If nodes
        fail, it retries on others indefinitely. The bucket needs the property `changes`.
        """
        follower = Follower(self._calls, prefix, since, {"timeout": timeout})
        while True:
            yield self._run(follower.next_page())

    def wait(self, entry: Found[T, D], seconds: float, **options: Unpack[ReadOptions]) -> Found[T, D]:
        """Returns the new entry as soon as the key differs from `entry`, or `entry` after `seconds`."""
        return self._run(wait_for_change(self._calls, entry, seconds, options))

    def token(self, key: Key) -> str:
        """In a session: the key's token, for `resume` in another session. `"new"` if there is none."""
        return self._calls.token(key)

    def resume(self, key: Key, token: str) -> None:
        """In a session: continues from a `token` of the key. `"new"` begins again."""
        self._calls.resume(key, token)

    def atomic(self) -> Atomic[T, D]:
        """Begins a batch whose operations all take effect, or none does. The bucket must be exact."""
        return Atomic(self._run, self._calls)

    def configure(self, **properties: Any) -> dict[str, Any]:
        """Changes properties of the bucket in the cluster, such as `exact=True`. Returns all of them.

        `ttl` takes the same values as in `put`. Only a real change needs the right `admin`.

        With `indexes`, it waits until the declared indexes are ready. It raises `Refused` with the code
        `index-failed` if a unique index finds duplicates, and `Unavailable` if time is up.
        """
        return self._run(configure(self._calls, properties))

    def list(self, prefix: Key = "", **selection: Unpack[Selection]) -> Iterator[Present[T]]:
        """Goes through all keys that begin with `prefix`. In a bucket with `group_by` they are sorted.

        `start` (inclusive) and `end` (exclusive) are whole keys, including the prefix:
        `orders.list("ada/", start="ada/2026-12-08")`.
        """
        cursor = None
        while True:
            page = self._run(self._calls.page_of_list(prefix, cursor, selection))
            yield from page
            if page.next is None:
                return
            cursor = page.next

    def keys(self, prefix: Key = "", **selection: Unpack[Selection]) -> Iterator[str]:
        """Goes through the same keys as `list`, without reading their values."""
        cursor = None
        while True:
            keys, cursor = self._run(self._calls.page_of_keys(prefix, cursor, selection))
            yield from keys
            if cursor is None:
                return

    def page(
        self, prefix: Key = "", limit: int = 100, cursor: str | None = None, **selection: Unpack[Selection]
    ) -> Page[T]:
        """Reads some keys that begin with `prefix`. `Page.next` is the cursor of the next ones.

        `start` and `end` are whole keys, as in `list`.
        """
        return self._run(self._calls.page(prefix, limit, cursor, selection))

    def count(self, prefix: Key = "", **selection: Unpack[Selection]) -> int:
        """Counts the keys of `list`, without transferring them. Each page has its own timeout."""
        return self._run(self._calls.count(prefix, selection))

    def find(self, index: str, *equal: Scalar, **options: Unpack[FindOptions]) -> Iterator[Present[T]]:
        """Goes through the entries that match in an index: `orders.find("by-status", "paid", start="2026")`.

        `equal` are the values of the first fields. `start`, `end` and `prefix` are for the next field.
        Entries are sorted by the fields, and a key comes once for each match.
        """
        query, cursor = Query(self._calls, index, equal, options), None
        while True:
            page = self._run(query.page(cursor))
            yield from page
            if page.next is None:
                return
            cursor = page.next

    def find_keys(self, index: str, *equal: Scalar, **options: Unpack[FindOptions]) -> Iterator[str]:
        """Goes through the same keys as `find`, without their values."""
        query, cursor = Query(self._calls, index, equal, options), None
        while True:
            keys, cursor = self._run(query.page_of_keys(cursor))
            yield from keys
            if cursor is None:
                return

    def find_page(
        self,
        index: str,
        *equal: Scalar,
        limit: int = 100,
        cursor: str | None = None,
        **options: Unpack[FindOptions],
    ) -> Page[T]:
        """Reads some entries of `find`. `Page.next` is the cursor of the next ones."""
        return self._run(Query(self._calls, index, equal, options).page(cursor, limit))

    def find_one(self, index: str, *equal: Scalar, **options: Unpack[FindOptions]) -> Present[T] | None:
        """Returns the first entry of `find`, or `None` if nothing matches."""
        return self._run(Query(self._calls, index, equal, options).first())

    def find_count(self, index: str, *equal: Scalar, **options: Unpack[FindOptions]) -> int:
        """Counts the entries of `find`, without transferring them. Each page has its own timeout."""
        return self._run(Query(self._calls, index, equal, options).count())


class Client(
    Opening[
        Bucket[Any],
        Bucket[Any, None],
        Bucket[str],
        Bucket[str, None],
        Bucket[bytes],
        Bucket[bytes, None],
    ]
):
    """The client of a cluster. It is thread-safe, so use one for the whole program."""

    _driver: Driver

    def _make_driver(self, settings: dict[str, Any]) -> Driver:
        return Driver(settings)

    def _bucket[T](self, calls: BucketCalls[T]) -> Bucket[T, Any]:
        return Bucket(self._driver, calls)

    def request(self, method: str, path: str, **parts: Unpack[Parts]) -> httpx.Response:
        """Sends a request to the rest of the API, such as `/v1/cluster`. Raises the errors of other calls."""
        return self._driver.run(send_raw(self._sender, self._options, method, path, parts))

    def close(self) -> None:
        """Closes all connections. A client that is no longer used does so by itself.

        A session leaves the connections to its client.
        """
        if self._session is None:
            self._driver.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
