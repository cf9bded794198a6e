"""Requests to the rest of the API, with the failover that all calls have."""

import json
import string
from collections.abc import Mapping
from typing import Any, TypedDict
from urllib.parse import urlencode

import httpx

from .answers import Answer
from .errors import InvalidValue
from .keys import encode
from .options import Options, check_names
from .packing import is_gzip, unpacked
from .request_ids import new_request_id
from .requests import Deadline, Request
from .sending import Sender
from .steps import Steps

_READING = ("GET", "HEAD", "OPTIONS")
_OF_KEYS = ("/v1/kv/", "/v1/kv64/")
# Other paths reject the parameter `timeout`.
_TAKING_TIMEOUT = (*_OF_KEYS, "/v1/keys/", "/v1/index/", "/v1/batch")


class Parts(TypedDict, total=False):
    """The optional parts of a request."""

    params: Mapping[str, Any]
    json: Any
    content: bytes
    headers: Mapping[str, str]
    timeout: float


def send_raw(sender: Sender, options: Options, method: str, path: str, parts: Parts) -> Steps[httpx.Response]:
    """Sends a request to any node, and returns an httpx response."""
    check_names(parts, ("method", "path", *Parts.__annotations__))
    method = method.upper()
    if not path.startswith("/"):
        raise ValueError(f"a path begins with a slash, such as /v1/cluster, not {path!r}")
    # Nodes and the HTTP library take ASCII alone.
    path, _, query = encode(path, safe=string.punctuation).partition("?")
    query = "&".join(filter(None, [query, urlencode(parts.get("params", {}))]))
    sent = dict(parts.get("headers", {}))
    named = {name.lower() for name in sent}
    content = parts.get("content", b"")
    if "json" in parts:
        content = json.dumps(parts["json"], allow_nan=False).encode()
        if "content-type" not in named:
            sent["Content-Type"] = "application/json"
    write_id = None if method in _READING else new_request_id()
    has_own_id = "idempotency-key" in named
    is_of_key = path.startswith(_OF_KEYS)
    if write_id and is_of_key and not has_own_id:
        sent["Idempotency-Key"] = write_id
    request = Request(
        method,
        path,
        f"&{query}" if query else "",
        list(sent.items()),
        content,
        write_id=write_id,
        takes_timeout=path.startswith(_TAKING_TIMEOUT) and "timeout=" not in query,
        # A repeated POST may be done twice, except an edit, which has an `Idempotency-Key`.
        is_repeatable=method != "POST" or is_of_key,
    )
    seconds = options.having({"timeout": parts.get("timeout")}).timeout
    answer = yield from sender.send(request, Deadline(seconds, sender.now()))
    # `raise_for_status` needs the response's request.
    asked = httpx.Request(method, f"http://starling{path}")
    response = httpx.Response(answer.status, content=_content_of(answer, path), request=asked)
    # Given a `Content-Encoding`, the constructor would unpack the content without a limit.
    response.headers = httpx.Headers(list(answer.headers))
    return response


def _content_of(answer: Answer, path: str) -> bytes:
    """Unpacks gzip, and leaves other encodings as they are."""
    encoding = answer.header(b"content-encoding")
    try:
        return unpacked(answer.body, encoding) if is_gzip(encoding) else answer.body
    except ValueError as error:
        raise InvalidValue(f"{path} can't be read: {error}", key=path, data=answer.body) from error
