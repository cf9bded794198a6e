"""The session engine.

A session is the key `live/ID` in a bucket that uses `lww`. A save could win against a concurrent deletion
there, while a node stalls or at another site. So the end of a session first writes the *marker* `ended/ID`,
which no save touches, and which outlives the session.
"""

import hashlib
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.sessions.backends.base import CreateError, SessionBase, UpdateError
from django.core.cache import caches
from django.core.exceptions import ImproperlyConfigured

from ..client import Bucket
from ..entry import Entry, Found
from ..errors import Error, SomeFailed
from .buckets import has_failed_condition, storable, ttl_of
from .cache import Cache

# A marker lasts this much longer than its session could. Another site may extend the session meanwhile.
_MARGIN_SECONDS = 24 * 3600

# The value of a marker. If the data has moved to a new session, the value is the key of that one's marker.
_DELETED = b"deleted"


def _cache() -> Cache:
    cache = caches[settings.SESSION_CACHE_ALIAS]
    if not isinstance(cache, Cache):
        raise ImproperlyConfigured(
            f"sessions use the nodes of the cache {settings.SESSION_CACHE_ALIAS!r}: give it the BACKEND "
            "'starling.django.Cache', or name such a cache in SESSION_CACHE_ALIAS"
        )
    return cache


def _bucket() -> Bucket[bytes, None]:
    return _cache().buckets.sessions.open()


def _key(kind: str, session_key: str) -> bytes:
    """Keys appear in errors, logs and the web UI. With a hash, nobody can make a cookie from them."""
    digest = hashlib.sha256(storable(session_key)).hexdigest()
    return storable(f"{_cache().key_prefix}:{kind}/{digest}")


def _read(session_key: str) -> list[Found[bytes, None]]:
    """Reads a session and its marker. Deletes a session that a late save has brought back."""
    try:
        live, marker = _bucket().get_many([_key("live", session_key), _key("ended", session_key)])
    except SomeFailed as failure:
        raise next(iter(failure.errors.values())) from None
    if live and marker:
        _bucket().delete(live.key)
    return [live, marker]


def _stored(session_key: str | None) -> bytes | None:
    """The data of a session, unless it has ended."""
    if not session_key:
        return None
    live, marker = _read(session_key)
    return None if marker else live.value


def _was_deleted(session_key: str) -> bool:
    """Whether a session was deleted, under this key or a later one."""
    marker: bytes | None = _key("ended", session_key)
    while marker and marker != _DELETED:
        marker = _bucket().get(marker).value
    return marker is not None


def _lifetime_seconds(entry: Entry[Any]) -> float:
    return (entry.expires - entry.modified).total_seconds() if entry.expires and entry.modified else 0


class SessionStore(SessionBase):
    """A session in the cluster of the cache that `SESSION_CACHE_ALIAS` names."""

    _session_key: str | None

    def load(self) -> dict[str, Any]:
        data = _stored(self.session_key)
        if data is None:
            self._session_key = None
            return {}
        return self.decode(data.decode(errors="replace"))

    def exists(self, session_key: str | None) -> bool:
        return _stored(session_key) is not None

    def create(self) -> None:
        self._session_key = self._get_new_session_key()  # type: ignore[attr-defined]
        self.save(must_create=True)
        self.modified = True

    def save(self, must_create: bool = False) -> None:
        if self.session_key is None:
            return self.create()
        key = _key("live", self.session_key)
        value = self.encode(self._get_session(no_load=must_create)).encode()  # type: ignore[attr-defined]
        seconds = self.get_expiry_age()
        try:
            if seconds <= 0:
                _bucket().delete(key)
            elif must_create:
                _bucket().create(key, value, ttl=ttl_of(seconds))
            elif self.session_key is None:  # It was loaded just now, and the cookie is outdated.
                self.create()
            else:
                _bucket().put(key, value, ttl=ttl_of(seconds), if_exists=True)
        except Error as error:
            if has_failed_condition(error):
                raise (CreateError if must_create else UpdateError) from error
            raise

    def delete(self, session_key: str | None = None) -> None:
        session_key = self.session_key if session_key is None else session_key
        if session_key:
            self._end(session_key, _DELETED)

    def cycle_key(self) -> None:
        """Moves the data to a new key, unless another request has deleted the session meanwhile."""
        self.keys()  # Loads the data.
        old_key = self.session_key
        if old_key and _was_deleted(old_key):
            self.clear()
        self.create()
        if old_key:
            self._end(old_key, _key("ended", str(self.session_key)))

    async def acycle_key(self) -> None:
        await sync_to_async(self.cycle_key)()

    def _end(self, session_key: str, reason: bytes) -> None:
        live, marker = _read(session_key)
        if not marker or (reason == _DELETED and marker.value != _DELETED):
            seconds = max(_lifetime_seconds(live), _lifetime_seconds(marker), self.get_session_cookie_age())
            try:
                _bucket().put(marker.key, reason, ttl=ttl_of(seconds + _MARGIN_SECONDS))
            finally:  # A full quota or disk refuses the marker, but takes the deletion.
                _bucket().delete(live.key)

    @classmethod
    def clear_expired(cls) -> None:
        """Does nothing, because the nodes remove expired sessions."""
