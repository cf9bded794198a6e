"""The content type and the metadata that are stored with a value."""

import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from .answers import Answer

_META_PREFIX = "starling-meta-"
_NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
# A header would not return such a text unchanged.
_UNFIT = re.compile(r"[\x00-\x08\x0a-\x1f\x7f\ud800-\udfff]|\A[ \t]|[ \t]\Z")


class Attributes(NamedTuple):
    """A value's content type and metadata. The content type defaults to the bucket's format."""

    content_type: str | None = None
    meta: tuple[tuple[str, str], ...] = ()

    def headers(self) -> list[tuple[str, str]]:
        """The headers of a PUT."""
        meta = [(_META_PREFIX + name, text) for name, text in self.meta]
        return [("Content-Type", self.content_type), *meta] if self.content_type else meta


def check_attributes(content_type: str | None, meta: Mapping[str, str] | None) -> Attributes:
    """Takes the arguments of a write. Raises `TypeError` and `ValueError` for wrong ones."""
    if not (meta is None or isinstance(meta, Mapping)):
        raise TypeError(f"meta is a dictionary of texts, not {type(meta).__name__}")
    checked = {_check_name(name): _check_text(name, text) for name, text in (meta or {}).items()}
    own_type = None if content_type is None else _check_text("content_type", content_type)
    return Attributes(own_type, tuple(checked.items()))


def _check_name(name: object) -> str:
    if not (isinstance(name, str) and _NAME.fullmatch(name)):
        raise ValueError(f"{name!r} can't be the name of metadata: use letters, digits and -")
    return name.lower()


def _check_text(name: str, text: object) -> str:
    if not isinstance(text, str):
        raise TypeError(f"{name} is text, not {type(text).__name__}")
    if _UNFIT.search(text):
        raise ValueError(f"{name} has a control character, or a space at its start or end")
    return text


def attributes_in(answer: Answer) -> Attributes:
    """Reads the headers of the response to a GET. Nodes store their text as UTF-8."""
    content_type, meta = None, []
    for raw, text in answer.headers:
        name = raw.decode("latin-1").lower()
        if name == "content-type":
            content_type = text.decode(errors="replace")
        elif name.startswith(_META_PREFIX):
            meta.append((name[len(_META_PREFIX) :], text.decode(errors="replace")))
    return Attributes(content_type, tuple(meta))


def attributes_in_item(item: Mapping[str, Any]) -> Attributes:
    """Reads a sibling, a listed key or the result of a GET in a batch."""
    return Attributes(item.get("content_type"), tuple((item.get("meta") or {}).items()))
