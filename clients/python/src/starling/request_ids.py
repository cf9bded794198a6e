"""The ids that pair a response with its request. A node returns the `Starling-Request-Id` that it got."""

import re
import secrets

import httpcore

from .answers import Answer

REQUEST_ID = "Starling-Request-Id"

# The prefix tells this library's ids from those that a proxy or a node has made.
_IS_FROM_THIS_LIBRARY = re.compile(r"py[0-9a-f]{30}").fullmatch


def new_request_id() -> str:
    """Creates an id from the system's randomness, which a fork does not copy.

    It is as long as a node's own ids, so that an overloaded node can refuse the request cheaply.
    """
    return f"py{secrets.token_hex(15)}"


def check_request_id(answer: Answer, sent: str) -> None:
    """Raises a protocol error if the response belongs to another request.

    A missing id, or one of another form, proves nothing: proxies remove and replace this header.
    """
    received = answer.header(b"starling-request-id")
    if received is not None and received != sent and _IS_FROM_THIS_LIBRARY(received):
        raise httpcore.RemoteProtocolError(f"the response belongs to another request, {received}")
