"""Single HTTP requests to the nodes, and waiting."""

import http.client
import json
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass
class Response:
    """Status 0 means that no response came."""

    status: int = 0
    headers: dict[str, str] = field(default_factory=dict)
    text: str = ""

    def json(self) -> dict[str, Any]:
        try:
            return dict(json.loads(self.text))
        except ValueError, TypeError:
            return {}

    def __str__(self) -> str:
        if self.status == 0:
            return "no response"
        if self.status == 300:
            return f"300 with {len(self.json()['siblings'])} siblings"
        return f"{self.status} {self.headers.get('starling-error', self.text[:60])}".strip()


def call(
    port: int,
    method: str,
    path: str,
    body: str | Mapping[str, object] | None = None,
    headers: Mapping[str, str] | None = None,
    seconds: float = 4,
) -> Response:
    headers = dict(headers or {})
    if isinstance(body, Mapping):
        body, headers["Content-Type"] = json.dumps(body), "application/json"
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=seconds)
    try:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        names = {name.lower(): value for name, value in response.getheaders()}
        return Response(response.status, names, response.read().decode(errors="replace"))
    except OSError, http.client.HTTPException:
        return Response()
    finally:
        connection.close()


def until[T](attempt: Callable[[], T], seconds: float, pause: float = 0.1) -> T | None:
    """The first true result of the attempts, or None after `seconds`."""
    end = time.monotonic() + seconds
    while not (result := attempt()):
        if time.monotonic() > end:
            return None
        time.sleep(pause)
    return result
