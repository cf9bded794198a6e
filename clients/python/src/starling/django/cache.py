"""The cache backend."""

import hashlib
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from ..client import Bucket
from ..entry import Draft
from ..errors import Conflict, Error, MaybeWritten, Refused, SomeFailed
from ..keys import to_bytes
from ..nodes import log
from .buckets import buckets_of, has_failed_condition, storable, ttl_of
from .signed import MISS, decode, encode, is_counter, is_valid

# Releases up to 0.6.0 use keys without this prefix, and load their values unchecked.
_PREFIX = "signed/"

# Django's engines `cache` and `cached_db` use keys that end with the session's cookie.
_SESSION_PREFIX = "django.contrib.sessions.cache"

# After these refusals of an increment, the client reads and writes the value itself.
_ADDED_BY_CLIENT = (
    "wrong-type",  # Python can add other numbers too.
    "documents-off",  # The bucket was just dropped.
)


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

    @property
    def _reader(self) -> Bucket[bytes, None]:
        return self.buckets.cache.open_to_read()

    def _key(self, key: Any, version: int | None) -> bytes:
        name = self.make_and_validate_key(key, version)
        if _SESSION_PREFIX in name:
            name = hashlib.sha256(storable(name)).hexdigest()
        return storable(_PREFIX + name)

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> float | None:
        """The seconds that a value lives: 0 if it expires at once, and `None` if it never does."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else max(float(seconds), 0)

    def _attempt[T](self, call: Callable[[], T], if_down: T) -> T:
        try:
            return call()
        except Error as error:
            if self.buckets.outage.forgives(error):
                return if_down
            raise

    def _succeeds(self, write: Callable[[], object]) -> bool:
        """Runs a conditional write. Returns whether it is known to have been applied."""
        try:
            return write() is not False
        except Error as error:
            if has_failed_condition(error) or self.buckets.outage.forgives(error):
                return False
            raise

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        name = self._key(key, version)
        value = decode(name, self._attempt(lambda: self._reader.get(name).value, None))
        return default if value is MISS else value

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        self._attempt(lambda: self._set(key, value, self.get_backend_timeout(timeout), version), False)

    def _set(self, key: Any, value: Any, seconds: float | None, version: int | None) -> bool:
        """Returns `False` for a value that is too large."""
        if seconds == 0:
            self.delete(key, version)
            return True
        name = self._key(key, version)
        try:
            self.buckets.cache.write(name, encode(name, value), ttl_of(seconds))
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
        # A value with a wrong signature is missing too. Otherwise it would block its key until it expires.
        entry = self._attempt(lambda: self._reader.get(name), None)
        if entry is None or is_valid(name, entry.value):
            return False
        if seconds == 0:
            return True
        data = encode(name, value)
        try:
            return self._succeeds(lambda: self.buckets.cache.write(name, data, ttl_of(seconds), entry))
        except Refused as refusal:
            if not _is_too_large(refusal):
                raise
            log.warning("a value is too large to be cached: %s", refusal)
            return False

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        seconds = self.get_backend_timeout(timeout)
        if seconds == 0:
            return self.delete(key, version)
        return self._succeeds(lambda: self._bucket.touch(self._key(key, version), ttl_of(seconds)))

    def delete(self, key: Any, version: int | None = None) -> bool:
        return self._succeeds(lambda: self._bucket.delete(self._key(key, version), if_exists=True))

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        number = self._attempt(lambda: self._add_to(self._key(key, version), delta), MISS)
        if number is MISS:
            raise ValueError(f"Key '{key}' not found")
        return number

    def _add_to(self, name: bytes, delta: int) -> Any:
        """Returns `MISS` for a missing key."""
        if not is_counter(delta):
            return self._read_and_add(name, delta)
        try:
            number = self.buckets.cache.increment(name, delta)
        except Error as error:
            if isinstance(error, Conflict) and self.buckets.cache.is_exact:
                return MISS
            if error.code in _ADDED_BY_CLIENT or self._may_add_again(error):
                return self._read_and_add(name, delta)
            raise
        return decode(name, self._bucket.get(name).value) if number is None else number

    def _read_and_add(self, name: bytes, delta: int) -> Any:
        def add(draft: Draft[bytes | None]) -> None:
            number = decode(name, draft.value)
            if number is not MISS:
                draft.value = encode(name, number + delta)

        while True:
            try:
                entry = self._bucket.update(name, add)
            except MaybeWritten as error:
                if not self._may_add_again(error):
                    raise
            else:
                return decode(name, entry.value)

    def _may_add_again(self, error: Error) -> bool:
        """For a rate limit, a double count is better than a failed request."""
        return not self.buckets.cache.is_exact and has_failed_condition(error)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        keys = list(keys)
        names = [self._key(key, version) for key in keys]
        entries = self._attempt(lambda: self._reader.get_many(names), None)
        if entries is None:
            return {}
        values = [decode(name, entry.value) for name, entry in zip(names, entries, strict=True)]
        return {key: value for key, value in zip(keys, values, strict=True) if value is not MISS}

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        seconds = self.get_backend_timeout(timeout)
        return self._attempt(lambda: self._set_many(data, seconds, version), list(data))

    def _set_many(self, data: Mapping[Any, Any], seconds: float | None, version: int | None) -> list[Any]:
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
                {name: encode(name, data[key]) for name, key in keys.items()}, ttl=ttl_of(seconds)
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
        self._attempt(lambda: self._bucket.delete_many([self._key(key, version) for key in keys]), None)

    def clear(self) -> None:
        self._bucket.clear()
