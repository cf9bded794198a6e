"""The stored form of cached values. Loading a pickle runs code, so each pickle ends with a signature."""

import json
import pickle
from typing import Any, Final

from django.conf import settings
from django.utils.crypto import constant_time_compare, salted_hmac

MISS: Final = object()
"""The result of decoding data that this application has not stored."""

_SIGNATURE_BYTES = 32


def is_counter(value: object) -> bool:
    return type(value) is int and value.bit_length() < 64


def encode(key: bytes, value: object) -> bytes:
    """Stores integers as unsigned JSON, so that a node can increment them. No pickle begins with a brace."""
    if is_counter(value):
        return json.dumps({"n": value}).encode()
    pickled = pickle.dumps(value, protocol=5)
    return pickled + _signature(key, pickled, settings.SECRET_KEY)


def decode(key: bytes, data: bytes | None) -> Any:
    """Returns the value, or `MISS`."""
    if data is None:
        return MISS
    if data.startswith(b"{"):
        return _decode_counter(data)
    return pickle.loads(_pickle_in(data)) if _is_signed(key, data) else MISS


def is_valid(key: bytes, data: bytes | None) -> bool:
    """Whether `decode` would return a value. Loads no pickle."""
    if data is None:
        return False
    return _decode_counter(data) is not MISS if data.startswith(b"{") else _is_signed(key, data)


def _pickle_in(data: bytes) -> memoryview:
    return memoryview(data)[:-_SIGNATURE_BYTES]


def _is_signed(key: bytes, data: bytes) -> bool:
    secrets = (settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS)
    valid = (_signature(key, _pickle_in(data), secret) for secret in secrets)
    return any(constant_time_compare(data[-_SIGNATURE_BYTES:], signature) for signature in valid)


def _decode_counter(data: bytes) -> object:
    """Takes only an integer. Other JSON could pass for a page or a session that was signed."""
    try:
        number = json.loads(data).get("n")
    except ValueError, RecursionError:
        return MISS
    return number if type(number) is int else MISS


def _signature(key: bytes, pickled: bytes | memoryview, secret: str | bytes) -> bytes:
    """Covers the key too, so that a copy of a value is invalid under another key."""
    signer = salted_hmac("starling.django.Cache", b"%d:%b" % (len(key), key), secret, algorithm="sha256")
    signer.update(pickled)
    return signer.digest()
