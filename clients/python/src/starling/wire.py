"""The HTTP helpers of both drivers."""

import ssl
from collections.abc import Iterable
from typing import Any

import httpcore
import httpx

from .answers import Lost
from .messages import headers_of
from .nodes import Address
from .steps import Outgoing

type Verify = ssl.SSLContext | str | bool
type Proxy = str | httpx.URL | httpx.Proxy

# Nodes close idle connections after 75 s. The client stops using them earlier, to avoid a race.
IDLE_SECONDS = 60.0

# Errors of a dead, stalled or garbled connection. Any other error is a bug in this library, and is raised.
FAILURES = (
    httpcore.NetworkError,
    httpcore.TimeoutException,
    httpcore.RemoteProtocolError,
    httpcore.ProxyError,
)
# After these errors, the request was certainly not sent.
_UNSENT = (httpcore.ConnectError, httpcore.ConnectTimeout, httpcore.PoolTimeout, httpcore.ProxyError)


def pool_settings(addresses: Iterable[Address], verify: Verify, proxy: Proxy | None) -> dict[str, Any]:
    """The arguments for httpcore's connection pool, except the backend."""
    settings: dict[str, Any] = {"keepalive_expiry": IDLE_SECONDS}
    # Loading certificates is slow, so skip it without TLS.
    if any(address.scheme == "https" for address in addresses):
        settings["ssl_context"] = httpx.create_ssl_context(verify=verify)
        # A context of the caller may offer HTTP/2.
        settings["ssl_context"].set_alpn_protocols(["http/1.1"])
    if proxy is not None:
        by = proxy if isinstance(proxy, httpx.Proxy) else httpx.Proxy(proxy)
        settings["proxy"] = httpcore.Proxy(str(by.url), by.raw_auth, by.headers.raw, by.ssl_context)
    return settings


def origin_of(address: Address) -> httpcore.Origin:
    """Converts an address to an httpcore origin."""
    return httpcore.Origin(address.scheme.encode(), address.host.encode(), address.port)


def to_request(outgoing: Outgoing) -> httpcore.Request:
    """The request as the HTTP library takes it."""
    address, method, target, _, body, until, _ = outgoing
    origin = origin_of(address)
    return httpcore.Request(
        method,
        httpcore.URL(scheme=origin.scheme, host=origin.host, port=origin.port, target=address.path + target),
        # The library takes only ASCII as text, and metadata may have any character.
        headers=[(name.encode(), text.encode()) for name, text in headers_of(outgoing)],
        content=body,
        # Points in time: see `streams`.
        extensions={"timeout": {"connect": until, "read": until, "write": until}},
    )


def to_lost(error: Exception) -> Lost:
    """Classifies a transport error."""
    if isinstance(error.__cause__, ssl.SSLCertVerificationError):
        return Lost(f"is not trusted ({error.__cause__.verify_message})", was_sent=False, is_untrusted=True)
    what = "did not answer in time" if isinstance(error, httpcore.TimeoutException) else "gave no answer"
    return Lost(f"{what} ({str(error) or type(error).__name__})", was_sent=not isinstance(error, _UNSENT))
