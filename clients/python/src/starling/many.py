"""The calls of a bucket that have many keys, as steps for a driver."""

from collections.abc import Iterable, Mapping
from typing import Any

from .answers import Answer
from .batches import Batch, Operation, in_requests
from .builds import read_properties
from .calls import Calls
from .counts import add_up
from .entry import Found, Missing, Page, Seen
from .errors import Error, Refused, SomeFailed, Unavailable
from .keys import Key, encode
from .options import OF_GETS, OF_READS, OF_WRITES, Options, Selection, check_names
from .pace import Work
from .readings import key_in, listed_entry, staleness_in_item
from .requests import Deadline, Request
from .steps import Steps

type Items[T] = Mapping[str, T] | Mapping[bytes, T] | Iterable[tuple[Key, T]]

# The largest page size. Nodes return fewer keys if the values are large.
_MOST_KEYS = 1_000

# How many failed keys an error names in its text.
_NAMED_KEYS = 10
# Statuses that concern only one request: it is malformed, or too large.
_OF_ONE_REQUEST = (400, 413)
_BOUNDS = ("start", "end")


def _many(keys: Iterable[Key]) -> Iterable[Key]:
    """Rejects a single key, because each of its characters would be treated as a key."""
    if isinstance(keys, (str, bytes)):
        raise TypeError("many keys come in a list, and not as one key")
    return keys


class BucketCalls[T](Calls[T]):
    """All calls of a bucket, for any driver."""

    def put_many(self, items: Items[T], given: Mapping[str, Any]) -> Steps[None]:
        options = self.options.having(given, "items", *OF_WRITES)
        ttl = f',"ttl":"{options.ttl}"'.encode() if options.ttl else b""
        form = self.values.form
        pairs = items.items() if isinstance(items, Mapping) else items
        puts = (
            Operation("PUT", self.bucket, key, b"," + form.in_batch(form.encode(value)) + ttl)
            for key, value in pairs
        )
        yield from self._run(puts, options, options.for_writes, writes=True)

    def delete_many(self, keys: Iterable[Key], given: Mapping[str, Any]) -> Steps[None]:
        options = self.options.having(given, "keys", *OF_READS)
        deletes = (Operation("DELETE", self.bucket, key) for key in _many(keys))
        yield from self._run(deletes, options, options.for_writes, writes=True)

    def get_many(self, keys: Iterable[Key], given: Mapping[str, Any]) -> Steps[list[Found[T, Any]]]:
        options = self.options.having(given, "keys", *OF_GETS)
        gets = (Operation("GET", self.bucket, key) for key in _many(keys))
        return (yield from self._run(gets, options, options.for_reads, writes=False))

    def _collect(self, gets: list[Operation], options: Options) -> Steps[list[Found[T, Any]]]:
        """The entries that GETs have found. A value that does not fit a batch's response is read alone."""
        entries = []
        for operation in gets:
            if operation.is_too_large:
                try:
                    entries.append((yield from self._read(operation.key, options, self.deadline(options))))
                    operation.error = None
                except Error as error:
                    operation.error = error
            elif not operation.error:
                entries.append(self._found(operation))
        return entries

    def _found(self, operation: Operation) -> Found[T, Any]:
        if operation.result["status"] == 404:
            seen = Seen(
                context=operation.result.get("context"), staleness=staleness_in_item(operation.result)
            )
            return Missing(operation.key, seen, [], self.values)
        return listed_entry(operation.result, operation.key, self.values)

    def _run(
        self, operations: Iterable[Operation], options: Options, query: str, *, writes: bool
    ) -> Steps[list[Found[T, Any]]]:
        """Does all operations, and returns the entries of reads, or raises `SomeFailed`."""
        done: list[Found[T, Any]] = []
        failed: dict[str, Error] = {}
        given_up: Error | None = None
        for chunk in in_requests(operations, in_session=self.session is not None):
            if given_up is None:
                given_up = yield from self._run_chunk(chunk, options, query, writes=writes)
            else:
                for operation in chunk:
                    operation.error = given_up
            if not writes:
                done += yield from self._collect(chunk, options)
            for operation in chunk:
                # A key can come twice. Its later error must not hide that its earlier write may count.
                earlier = failed.get(operation.key)
                if operation.error and not (earlier and earlier.maybe_applied):
                    failed[operation.key] = operation.error
        if failed:
            names = ", ".join(map(repr, list(failed)[:_NAMED_KEYS]))
            more = f" and {len(failed) - _NAMED_KEYS} more" if len(failed) > _NAMED_KEYS else ""
            said = f"{len(failed)} keys have failed, all others are done: {names}{more} (the first one: "
            raise SomeFailed(f"{said}{next(iter(failed.values()))})", errors=failed, done=done)
        return done

    def _run_chunk(
        self, operations: list[Operation], options: Options, query: str, *, writes: bool
    ) -> Steps[Error | None]:
        """Sends operations until each of them has ended.

        If no operation succeeded, returns the error for all later batches. They are not sent, because each
        would also use up its whole timeout.
        """
        left = operations
        while left:
            batch = Batch(left, query, writes=writes)
            try:
                yield from self.send((operation.key for operation in left), batch, self.deadline(options))
            except Error as error:
                batch.note_doubt()
                for operation in batch.open:
                    operation.give_up(error)
                if len(left) < len(operations):
                    return None
                if not isinstance(error, Refused):
                    return Unavailable(f"not tried, because: {error}")
                return None if error.status in _OF_ONE_REQUEST else error
            batch.note_doubt()
            left = batch.open
        return None

    def page(
        self, prefix: Key, limit: int, cursor: str | None, selection: Mapping[str, Any]
    ) -> Steps[Page[T]]:
        check_names(selection, ("prefix", "limit", "cursor", *Selection.__annotations__))
        answer = yield from self._list(prefix, cursor, selection, f"&values=true&limit={limit}", Work.LIST)
        page = answer.json()
        return Page([listed_entry(item, None, self.values) for item in page["keys"]], page["next"])

    def page_of_list(self, prefix: Key, cursor: str | None, selection: Mapping[str, Any]) -> Steps[Page[T]]:
        check_names(selection, ("prefix", *Selection.__annotations__))
        return self.page(prefix, _MOST_KEYS, cursor, selection)

    def page_of_keys(
        self, prefix: Key, cursor: str | None, selection: Mapping[str, Any]
    ) -> Steps[tuple[list[str], str | None]]:
        """Some keys without their values, and the cursor of the next ones."""
        check_names(selection, ("prefix", *Selection.__annotations__))
        answer = yield from self._list(prefix, cursor, selection, f"&limit={_MOST_KEYS}", Work.LIST)
        page = answer.json()
        return [key_in(item) for item in page["keys"]], page["next"]

    def count(self, prefix: Key, selection: Mapping[str, Any]) -> Steps[int]:
        check_names(selection, ("prefix", *Selection.__annotations__))
        return add_up(
            lambda cursor: self._list(prefix, cursor, selection, "&count=true", work=None), self.sender.hints
        )

    def _list(
        self, prefix: Key, cursor: str | None, selection: Mapping[str, Any], query: str, work: Work | None
    ) -> Steps[Answer]:
        given = dict(selection)
        for name, text in [
            ("prefix", prefix),
            ("cursor", cursor),
            *((name, given.pop(name, None)) for name in _BOUNDS),
        ]:
            if text:
                query += f"&{name}={encode(text)}"
        if given.pop("reverse", False):
            query += "&reverse=true"
        options = self.options.having(given)
        request = Request("GET", f"/v1/keys/{self.bucket}", query + options.for_reads, work=work)
        return (yield from self._send_list(request, self.deadline(options)))

    def _send_list(self, request: Request, deadline: Deadline) -> Steps[Answer]:
        """Sends the session only to an exact bucket. The lists of other buckets refuse it."""
        if self.session is not None and (
            self.session.bucket_token(self.bucket)
            or (yield from read_properties(self, deadline)).get("exact")
        ):
            return (yield from self.session.send_list(self.bucket, request, deadline))
        return (yield from self.sender.send(request, deadline))
