"""The shared parts of both clients: settings, and the opening of buckets."""

import builtins
import copy
from collections.abc import Callable, Iterable
from typing import Any, Self, Unpack, overload

from .many import BucketCalls
from .nodes import parse_addresses
from .options import OF_WRITES, Level, Options, WriteOptions
from .sending import Sender
from .sessions import Session
from .values import Bytes, ConvertedJson, Hook, Text, Values
from .wire import Proxy, Verify, pool_settings


class Opening[OfJson, OfJsonOrNone, OfText, OfTextOrNone, OfBytes, OfBytesOrNone]:
    """The base class of the blocking and the asynchronous client.

    The type parameters are the client's buckets. Those without a default give `None` for a missing key.
    """

    def __init__(
        self,
        nodes: str | Iterable[str],
        *,
        token: str | None = None,
        timeout: float = 5.0,
        consistency: Level | None = None,
        verify: Verify = True,
        proxy: Proxy | None = None,
    ) -> None:
        """Takes the URLs of nodes, in a list or with commas between them. Connects with the first call.

        `timeout` (seconds, for a whole call) and `consistency` are defaults that buckets and calls can
        override. `verify` and `proxy` are as in httpx. Proxies from the environment are ignored.
        """
        if token is not None:
            token = token.rstrip("\r\n")  # Files end with a line break.
            if not (token.isascii() and token.isprintable() and token):
                raise ValueError("the token is empty, or has invalid characters")
        addresses = parse_addresses(nodes)
        self._options = Options().having({"timeout": timeout, "consistency": consistency})
        self._driver = self._make_driver(pool_settings(addresses, verify, proxy))
        headers = [] if token is None else [("Authorization", f"Bearer {token}")]
        self._sender = Sender(addresses, self._driver.now, headers)
        self._session: Session | None = None

    def session(self) -> Self:
        """Begins a session: a client that reads its own writes, and never an older value than before.

        That holds for each key, at any consistency level. The session shares this client's connections.
        """
        client = copy.copy(self)
        client._session = Session(self._sender)
        return client

    def _make_driver(self, settings: dict[str, Any]) -> Any:
        raise NotImplementedError

    def _bucket(self, calls: BucketCalls[Any]) -> Any:
        raise NotImplementedError

    def _open(self, name: str, values: Values[Any], options: WriteOptions, *names: str) -> Any:
        chosen = self._options.having(options, "name", "default", "merge", *names, *OF_WRITES)
        return self._bucket(BucketCalls(self._sender, name, values, chosen, self._session))

    @overload
    def json(
        self,
        name: str,
        *,
        default: None = None,
        merge: Callable[[Any, Any], Any] | None = None,
        encode: Hook | None = None,
        decode: Hook | None = None,
        **options: Unpack[WriteOptions],
    ) -> OfJsonOrNone: ...

    @overload
    def json(
        self,
        name: str,
        *,
        default: Any,
        merge: Callable[[Any, Any], Any] | None = None,
        encode: Hook | None = None,
        decode: Hook | None = None,
        **options: Unpack[WriteOptions],
    ) -> OfJson: ...

    def json(
        self,
        name: str,
        *,
        default: Any = None,
        merge: Callable[[Any, Any], Any] | None = None,
        encode: Hook | None = None,
        decode: Hook | None = None,
        **options: Unpack[WriteOptions],
    ) -> Any:
        """Opens a bucket of JSON values.

        A missing key has a copy of `default`. `merge` combines two concurrently written values, and its
        result must not depend on their order.

        `encode` turns a value into dictionaries, lists and scalars, and `decode` turns those into a value.
        Edits and queries use neither.
        """
        return self._open(
            name, Values(ConvertedJson(encode, decode), default, merge), options, "encode", "decode"
        )

    @overload
    def text(
        self,
        name: str,
        *,
        default: str,
        merge: Callable[[str, str], str] | None = None,
        **options: Unpack[WriteOptions],
    ) -> OfText: ...

    @overload
    def text(
        self, name: str, *, merge: Callable[[str, str], str] | None = None, **options: Unpack[WriteOptions]
    ) -> OfTextOrNone: ...

    def text(
        self,
        name: str,
        *,
        default: str | None = None,
        merge: Callable[[str, str], str] | None = None,
        **options: Unpack[WriteOptions],
    ) -> Any:
        """Opens a bucket of texts; see `json`."""
        return self._open(name, Values(Text(), default, merge), options)

    @overload
    def bytes(
        self,
        name: str,
        *,
        default: builtins.bytes,
        merge: Callable[[builtins.bytes, builtins.bytes], builtins.bytes] | None = None,
        **options: Unpack[WriteOptions],
    ) -> OfBytes: ...

    @overload
    def bytes(
        self,
        name: str,
        *,
        merge: Callable[[builtins.bytes, builtins.bytes], builtins.bytes] | None = None,
        **options: Unpack[WriteOptions],
    ) -> OfBytesOrNone: ...

    def bytes(
        self,
        name: str,
        *,
        default: builtins.bytes | None = None,
        merge: Callable[[builtins.bytes, builtins.bytes], builtins.bytes] | None = None,
        **options: Unpack[WriteOptions],
    ) -> Any:
        """Opens a bucket of bytes; see `json`."""
        return self._open(name, Values(Bytes(), default, merge), options)
