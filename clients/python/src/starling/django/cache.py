"""The cache backend."""

from __future__ import annotations

import json
import pickle
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from ..client import Bucket
from ..entry import Draft
from ..errors import Conflict, Error, MaybeWritten, Refused, SomeFailed
from ..keys import to_bytes
from ..nodes import log
from .buckets import buckets_of, has_failed_condition, storable, ttl_of


def _is_counter(value: object) -> bool:
    return type(value) is int and value.bit_length() < 64


def _encode(value: object) -> bytes:
    """Stores integers as JSON, so that an exact bucket can increment them. No pickle begins with a brace."""
    return json.dumps({"n": value}).encode() if _is_counter(value) else pickle.dumps(value, protocol=5)


def _decode(data: bytes) -> Any:
    return json.loads(data)["n"] if data.startswith(b"{") else pickle.loads(data)


def _succeeds(write: Callable[[], object]) -> bool:
    """Runs a conditional write. Returns whether it is known to have been applied."""
    try:
        return write() is not False
    except Error as error:
        if has_failed_condition(error):
            return False
        raise


def _is_too_large(error: Exception) -> bool:
    return isinstance(error, Refused) and error.code == "value-too-large"


class Cache(BaseCache):
    """A cache in a Starling cluster. `LOCATION` has the URLs of the nodes."""

    def __init__(self, location: str | Iterable[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        self.buckets = buckets_of(location, params.get("OPTIONS", {}))

    @property
    def _bucket(self) -> Bucket[bytes, None]:
        return self.buckets.cache.open()

    def _key(self, key: Any, version: int | None) -> bytes:
        return storable(self.make_and_validate_key(key, version))

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> float | None:
        """The seconds that a value lives: 0 if it expires at once, and `None` if it never does."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else max(float(seconds), 0)

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        entry = self._bucket.get(self._key(key, version))
        return _decode(entry.value) if entry else default

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self._set(key, value, self.get_backend_timeout(timeout), version)

    def _set(self, key: Any, value: Any, seconds: float | None, version: int | None) -> bool:
        """Returns `False` for a value that is too large."""
        if seconds == 0:
            self.delete(key, version)
            return True
        try:
            self.buckets.cache.write(self._key(key, version), _encode(value), ttl_of(seconds))
        except Refused as refusal:
            if not _is_too_large(refusal):
                raise
            # The old value is outdated.
            self.delete(key, version)
            log.warning("a value is too large to be cached, so its key is deleted: %s", refusal)
            return False
        return True

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name, seconds = self._key(key, version), self.get_backend_timeout(timeout)
        if seconds == 0:
            return not self._bucket.get(name)
        return _succeeds(
            lambda: self.buckets.cache.write(name, _encode(value), ttl_of(seconds), creates=True)
        )

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        seconds = self.get_backend_timeout(timeout)
        if seconds == 0:
            return self.delete(key, version)
        return _succeeds(lambda: self._bucket.touch(self._key(key, version), ttl_of(seconds)))

    def delete(self, key: Any, version: int | None = None) -> bool:
        return _succeeds(lambda: self._bucket.delete(self._key(key, version), if_exists=True))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        name, missing = self._key(key, version), ValueError(f"Key '{key}' not found")
        if self.buckets.cache.is_exact and _is_counter(delta):
            try:
                return self._bucket.increment(name, "/n", delta, if_exists=True)
            except Conflict:
                raise missing from None
            except Refused as refusal:
                # Python can add other numbers too. A bucket that was just dropped takes no edits.
                if refusal.code not in ("wrong-type", "documents-off"):
                    raise

        def add(draft: Draft[bytes | None]) -> None:
            if draft.value is None:
                raise missing
            draft.value = _encode(_decode(draft.value) + delta)

        while True:
            try:
                return _decode(self._bucket.update(name, add).value or b"")
            except MaybeWritten as error:
                # For a rate limit, a double count is better than a failed request.
                if self.buckets.cache.is_exact or not has_failed_condition(error):
                    raise

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        keys = list(keys)
        entries = self._bucket.get_many([self._key(key, version) for key in keys])
        return {key: _decode(entry.value) for key, entry in zip(keys, entries) if entry}

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        seconds = self.get_backend_timeout(timeout)
        if seconds != 0 and not self.buckets.cache.is_exact:
            data = self._put_many(data, seconds, version)
        return [key for key, value in data.items() if not self._set(key, value, seconds, version)]

    def _put_many(
        self, data: Mapping[Any, Any], seconds: float | None, version: int | None
    ) -> dict[Any, Any]:
        """Returns the items that were too large for a batch."""
        keys = {self._key(key, version): key for key in data}
        try:
            self._bucket.put_many(
                {name: _encode(data[key]) for name, key in keys.items()}, ttl=ttl_of(seconds)
            )
        except SomeFailed as failure:
            if not all(map(_is_too_large, failure.errors.values())):
                raise
            failed = (keys[to_bytes(name)] for name in failure.errors)
            return {key: data[key] for key in failed}
        return {}

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        if self.buckets.cache.is_exact:  # See `PreparedBucket.write`.
            return super().delete_many(keys, version)
        self._bucket.delete_many([self._key(key, version) for key in keys])

    def clear(self) -> None:
        self._bucket.delete_many(self._bucket.keys())

    # Django runs the other methods in a thread too. For these, it would call `get` and `set` key by key.

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        return await sync_to_async(self.incr)(key, delta, version)

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)
