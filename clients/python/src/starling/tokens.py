"""The tokens that a session keeps."""

import re
from collections import OrderedDict

from .turns import Name

NEW = "new"

_MOST_KEYS = 10_000
# Begins a token that covers a whole exact bucket. Later tokens sort after earlier ones.
_EXACT_MARK = "x"
_TOKEN = re.compile(r"[A-Za-z0-9_-]+")


class Tokens:
    """A token for each exact bucket, and for recently used keys of other buckets. Not thread-safe."""

    def __init__(self) -> None:
        self._of_keys: OrderedDict[Name, str] = OrderedDict()
        self._of_buckets: dict[str, str] = {}

    def of_bucket(self, bucket: str) -> str | None:
        return self._of_buckets.get(bucket)

    def of_key(self, name: Name) -> str:
        # The key's own token comes first: the bucket's may be from a cookie that is damaged or out of date.
        return self._of_keys.get(name) or self.of_bucket(name[0]) or NEW

    def advance_bucket(self, bucket: str, token: str) -> None:
        self._of_buckets[bucket] = max(token, self._of_buckets.get(bucket, ""))

    def advance(self, name: Name, sent: str, received: str | None) -> None:
        """Takes the token of a response, unless `resume` has replaced the one that was sent."""
        if not received:
            return
        if received.startswith(_EXACT_MARK):
            self._store(name, received)
        elif sent.startswith(_EXACT_MARK):
            # The exact bucket was dropped, and an ordinary one has its name.
            self._of_buckets.pop(name[0], None)
            self._store(name, received)
        elif self._of_keys.get(name, sent) == sent:
            self._store(name, received)

    def resume(self, name: Name, token: str) -> None:
        """Takes a token of another session. It may come from a cookie, and has to fit into a header."""
        if not isinstance(token, str):
            raise TypeError(f"a session token is text, not {type(token).__name__}")
        if not _TOKEN.fullmatch(token):
            raise ValueError("this is not a session token: pass the result of token(key), or 'new'")
        if token == NEW:
            self._of_buckets.pop(name[0], None)
            self._of_keys.pop(name, None)
        else:
            self._store(name, token)

    def _store(self, name: Name, token: str) -> None:
        self._of_keys.pop(name, None)
        if token.startswith(_EXACT_MARK):
            self.advance_bucket(name[0], token)
            return
        self._of_keys[name] = token
        if len(self._of_keys) > _MOST_KEYS:
            self._of_keys.popitem(last=False)
