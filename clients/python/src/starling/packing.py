"""Values that are stored with a `Content-Encoding`."""

import gzip
import io
import zlib

# A small value can unpack to gigabytes.
_MOST_UNPACKED_BYTES = 64 << 20
GZIP_START = b"\x1f\x8b"


def is_plain(encoding: str | None) -> bool:
    return encoding in (None, "", "identity")


def is_gzip(encoding: str | None) -> bool:
    return (encoding or "").lower() in ("gzip", "x-gzip")


def unpacked(data: bytes, encoding: str | None) -> bytes:
    """The bytes of a value without its encoding. Raises `ValueError` if they can't be unpacked."""
    if is_plain(encoding):
        return data
    if not is_gzip(encoding):
        raise ValueError(f"it is compressed ({encoding}), so read it with db.bytes")
    try:
        with gzip.GzipFile(fileobj=io.BytesIO(data)) as file:
            plain = file.read(_MOST_UNPACKED_BYTES + 1)
    except (OSError, EOFError, zlib.error) as error:
        raise ValueError(f"it is not valid gzip ({error}), so read it with db.bytes") from error
    if len(plain) > _MOST_UNPACKED_BYTES:
        raise ValueError("it unpacks to more than 64 MiB, so read it with db.bytes")
    return plain
