"""Keys: text or bytes here, bytes in the store."""

import base64
import re
from urllib.parse import quote

type Key = str | bytes

# Text keys are UTF-8. Invalid bytes map to lone surrogates, and back (PEP 383).
_ERRORS = "surrogateescape"

_BUCKET = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
MOST_KEY_BYTES = 2048
# HTTP libraries and proxies shorten paths with such segments.
_SHORTENED = frozenset(["", ".", ".."])


def to_bytes(key: Key) -> bytes:
    """The bytes of a key. Raises `TypeError` or `ValueError` for an invalid key."""
    if isinstance(key, str):
        key = key.encode("utf-8", _ERRORS)
    elif not isinstance(key, bytes):
        raise TypeError(f"a key is text or bytes, not {type(key).__name__}")
    if not 1 <= len(key) <= MOST_KEY_BYTES:
        raise ValueError(f"a key has 1 to {MOST_KEY_BYTES} bytes, not {len(key)}")
    return key


def to_text(key: Key) -> str:
    """A key as entries show it."""
    return key if isinstance(key, str) else key.decode("utf-8", _ERRORS)


def encode(text: Key, safe: str = "") -> str:
    """Percent-encodes a key or a part of one."""
    return quote(text, safe) if isinstance(text, bytes) else quote(text, safe, "utf-8", _ERRORS)


def path_of(bucket: str, key: Key) -> str:
    """The path of a key, encoded so that nothing on the way changes it."""
    raw = to_bytes(key)
    path = encode(raw, safe="/")
    if _SHORTENED.isdisjoint(path.split("/")):
        return f"/v1/kv/{bucket}/{path}"
    return f"/v1/kv64/{bucket}/{to_base64url(raw)}"


def to_base64url(raw: bytes) -> str:
    """Base64url without padding, as paths and `key64` have it."""
    return base64.urlsafe_b64encode(raw, padded=False).decode()


def from_base64url(text: str) -> bytes:
    """Reads `key64`, with padding or without."""
    return base64.urlsafe_b64decode(text)


def check_bucket(name: str) -> str:
    """Returns the name of a bucket, or raises `ValueError`."""
    return check_name("bucket", name)


def check_name(kind: str, name: str) -> str:
    """Returns the name of a bucket or an index, or raises `ValueError`."""
    if not _BUCKET.fullmatch(name):
        raise ValueError(
            f"{name!r} is not a valid {kind} name: use 1 to 128 of A-Z a-z 0-9 . _ - "
            "and begin with a letter or digit"
        )
    return name
