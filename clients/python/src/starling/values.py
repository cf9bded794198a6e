"""Value formats: encoding, decoding and the merging of siblings."""

import base64
import copy
import json
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import reduce
from typing import Any, NamedTuple, NoReturn

from .attributes import Attributes
from .decimals import marked, parse_fraction, unmarked
from .packing import GZIP_START, is_gzip, is_plain, unpacked


class Body(NamedTuple):
    """A value as it is stored."""

    data: bytes
    encoding: str | None = None
    attributes: Attributes = Attributes()
    modified: str = ""
    """When it was written: in RFC 3339, or as `Last-Modified` if a GET has found no siblings."""


class Format[T]:
    """Converts values to bytes and back. Rejects values that would not round-trip."""

    name: str
    """The format's name in error messages."""
    content_type: str

    def encode(self, value: T) -> bytes:
        """Raises `TypeError` or `ValueError` for a value that would not come back exactly."""
        raise NotImplementedError

    def to_body(self, value: T, attributes: Attributes) -> Body:
        """Encodes a value as a write stores it."""
        content_type = attributes.content_type or self.content_type
        return Body(self.encode(value), attributes=attributes._replace(content_type=content_type))

    def decode(self, data: bytes) -> T:
        """Raises `ValueError` if the bytes are not in this format."""
        raise NotImplementedError

    def in_batch(self, data: bytes, content_type: str | None = None) -> bytes:
        """The members of a batch's operation that hold an encoded value."""
        named = json.dumps(content_type or self.content_type).encode()
        return b'"value":"%b","content_type":%b' % (base64.b64encode(data), named)


class Json(Format[Any]):
    """JSON, except values that would not round-trip in Python: numeric keys and NaN."""

    name = "JSON"
    content_type = "application/json"

    def encode(self, value: Any) -> bytes:
        text = unmarked(_PLAIN.encode(value))
        check_keys(value)
        try:
            return text.encode()
        except UnicodeEncodeError:  # Lone surrogates can only be escaped.
            return unmarked(_ESCAPING.encode(value)).encode()

    def decode(self, data: bytes) -> Any:
        try:
            return _DECODER.decode(data.decode())
        except RecursionError as error:
            raise ValueError("its lists and objects are nested too deeply for Python") from error

    def in_batch(self, data: bytes, content_type: str | None = None) -> bytes:
        is_usual = content_type in (None, self.content_type)
        return b'"json":' + data if is_usual else super().in_batch(data, content_type)


type Hook = Callable[[Any], Any]


class ConvertedJson(Json):
    """JSON that the application converts from and to its own types."""

    def __init__(self, to_plain: Hook | None, from_plain: Hook | None) -> None:
        self.name = "the type of its bucket" if from_plain else Json.name
        self._to_plain = to_plain
        self._from_plain = from_plain

    def encode(self, value: Any) -> bytes:
        return super().encode(self._to_plain(value) if self._to_plain else value)

    def decode(self, data: bytes) -> Any:
        plain = super().decode(data)
        try:
            return self._from_plain(plain) if self._from_plain else plain
        except Exception as error:
            raise ValueError(f"decode has raised {type(error).__name__}: {error}") from error


class Text(Format[str]):
    """Text in UTF-8."""

    name = "text"
    content_type = "text/plain; charset=utf-8"

    def encode(self, value: str) -> bytes:
        if not isinstance(value, str):
            raise TypeError(
                f"this bucket holds text, not {type(value).__name__}; db.json and db.bytes hold others"
            )
        return value.encode()

    def decode(self, data: bytes) -> str:
        return data.decode()


class Bytes(Format[bytes]):
    """Bytes as they are."""

    name = "bytes"
    content_type = "application/octet-stream"

    def encode(self, value: bytes) -> bytes:
        if not isinstance(value, (bytes, bytearray, memoryview)):
            raise TypeError(
                f"this bucket holds bytes, not {type(value).__name__}; db.json and db.text hold others"
            )
        return bytes(value)

    def decode(self, data: bytes) -> bytes:
        return data


def check_keys(value: Any) -> None:
    """Raises `TypeError` for a non-string object key, which JSON would convert to a string."""
    if isinstance(value, dict):
        for key in value:
            if not isinstance(key, str):
                raise TypeError(f"JSON has text keys only: write {str(key)!r} in place of {key!r}")
        value = value.values()
    elif not isinstance(value, (list, tuple)):
        return
    for item in value:
        if isinstance(item, (dict, list, tuple)):
            check_keys(item)


def is_in(part: object, value: object) -> bool:
    """Whether `part` is `value` or is nested in it: as the same object, or an equal text or number."""
    if part is value:
        return True
    if isinstance(value, dict):
        return any(is_in(part, each) for item in value.items() for each in item)
    if isinstance(value, (list, tuple)):
        return any(is_in(part, item) for item in value)
    if isinstance(part, bool) or isinstance(value, bool):
        return False  # There is only one `True`, but to Python it equals 1.
    return isinstance(part, (str, bytes, int, float, Decimal)) and part == value


def _encode_other(value: Any) -> str:
    if isinstance(value, Decimal):
        return marked(value)
    kind = type(value).__name__
    raise TypeError(
        f"JSON has no {kind}: store {value!r} as text or a number, or give db.json an encode and a decode"
    )


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


_PLAIN = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_encode_other)
_ESCAPING = json.JSONEncoder(allow_nan=False, separators=(",", ":"), default=_encode_other)
_DECODER = json.JSONDecoder(parse_float=parse_fraction, parse_constant=_refuse_constant)


class Values[T]:
    """A bucket's format, its default, and its merge function."""

    def __init__(
        self, form: Format[T], default: T | None = None, merge: Callable[[T, T], T] | None = None
    ) -> None:
        self.form = form
        self.can_merge = merge is not None
        self._merge = merge
        self._default = default
        if default is not None:
            form.encode(default)  # Reject an invalid default now, not at the first missing key.

    def default(self) -> Any:
        """The value of a missing key. Returns a new copy, because the caller may modify it."""
        return copy.deepcopy(self._default)

    def decode(self, body: Body) -> T:
        """Raises `ValueError` if the body is not in the bucket's format."""
        if isinstance(self.form, Bytes):
            return self.form.decode(body.data)  # type: ignore[return-value]
        return self.form.decode(unpacked(body.data, body.encoding))

    def kept_encoding(self, old: Sequence[Body], data: bytes) -> str | None:
        """The encoding of bytes that a program has made from stored ones. Raises `ValueError` if unknown."""
        encodings = [body.encoding for body in old if not is_plain(body.encoding)]
        if not encodings or not isinstance(self.form, Bytes):
            return None
        for body in old:
            if body.data == data:
                return body.encoding
        for encoding in encodings:
            if not is_gzip(encoding):
                raise ValueError(
                    f"the value is compressed ({encoding}), and the client can't tell whether the new bytes "
                    "are too: write them with put or db.request"
                )
        return encodings[0] if data.startswith(GZIP_START) else None

    def merged(self, siblings: Sequence[T]) -> T:
        """Merges siblings. Requires a merge function, unless there is only one value."""
        return siblings[0] if self._merge is None else reduce(self._merge, siblings)
