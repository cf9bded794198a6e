"""Parses entries from the responses to GETs, lists and batches."""

import base64
import json
from collections.abc import Iterable, Mapping
from typing import Any

from .answers import Answer
from .attributes import attributes_in, attributes_in_item
from .entry import Found, Missing, Present, Seen
from .keys import from_base64url, to_text
from .values import Body, Values


def entry_of[T](answer: Answer, key: str, values: Values[T]) -> Found[T, Any]:
    """Parses the response to a GET."""
    if answer.status == 300:
        siblings = json.loads(answer.body)["siblings"]
        return Present(key, seen_in(answer, len(siblings)), _live(siblings), values)
    if answer.is_missing:
        return Missing(key, seen_in(answer, 0), [], values)
    modified = answer.header(b"last-modified") or ""
    body = Body(answer.body, answer.header(b"content-encoding"), attributes_in(answer), modified)
    return Present(key, seen_in(answer, 1), [body], values)


def seen_in(answer: Answer, versions: int) -> Seen:
    """Parses a key's version information from response headers."""
    revision = answer.header(b"starling-revision")
    staleness_ms = answer.header(b"starling-staleness")
    return Seen(
        versions=versions,
        version=answer.header(b"starling-version"),
        etag=answer.header(b"etag"),
        context=answer.header(b"starling-context"),
        expires=answer.header(b"starling-expires"),
        revision=int(revision) if revision and revision.isdecimal() else None,
        staleness=int(staleness_ms) / 1000 if staleness_ms and staleness_ms.isdecimal() else None,
    )


def seen_in_item(item: Mapping[str, Any], versions: int) -> Seen:
    """Parses a key's version information from an item of a list or a batch."""
    return Seen(
        versions=versions,
        version=item.get("version"),
        etag=item.get("etag"),
        context=item.get("context"),
        expires=item.get("expires"),
        revision=item.get("revision"),
        staleness=staleness_in_item(item),
    )


def staleness_in_item(item: Mapping[str, Any]) -> float | None:
    """The proven age of a batch's result, in seconds."""
    staleness_ms = item.get("staleness")
    return None if staleness_ms is None else staleness_ms / 1000


def key_in(item: Mapping[str, Any]) -> str:
    """The key that an item of a list names."""
    return to_text(from_base64url(item["key64"]) if item.get("key64") else item["key"])


def listed_entry[T](item: Mapping[str, Any], key: str | None, values: Values[T]) -> Present[T]:
    """Parses an item of a list or a batch. If `key` is `None`, uses the item's key."""
    versions = item.get("versions") or [item]
    return Present(key or key_in(item), seen_in_item(item, len(versions)), _live(versions), values)


def _live(versions: Iterable[Mapping[str, Any]]) -> list[Body]:
    """The values of versions; deleted ones have none."""
    return [
        Body(
            base64.b64decode(version["value"]),
            version.get("content_encoding"),
            attributes_in_item(version),
            version.get("modified") or "",
        )
        for version in versions
        if version.get("value") is not None
    ]
