"""The calls of a bucket that have one key each, as steps for a driver."""

import contextlib
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from .answers import HAS_SIBLINGS, Answer
from .attributes import check_attributes
from .edits import Counters, Edit, SenderName, encode_edit
from .entry import WHATEVER, Draft, Entry, Found, Missing, Present, rewritten
from .errors import Conflict, Refused, Unavailable
from .keys import Key, check_bucket, path_of, to_bytes, to_text
from .options import OF_EDITS, OF_GETS, OF_PUTS, OF_READS, OF_WRITES, Options, check_names, check_ttl
from .pace import Work
from .readings import entry_of, seen_in
from .request_ids import new_request_id
from .requests import Deadline, Headers, Request
from .sending import Sender
from .sessions import Session
from .steps import Ask, Steps, Until
from .turns import LONGEST_SECONDS, Turn
from .values import Body, Values, is_in

type Condition = tuple[str, str]
IF_ABSENT: Condition = ("If-None-Match", "*")
IF_EXISTS: Condition = ("If-Match", "*")


def unchanged(entry: Entry[Any]) -> Condition:
    """The condition that the key has not changed since `entry`."""
    if not entry.exists:
        return IF_ABSENT
    if entry.seen.etag is None:
        raise Conflict(f"{entry.key!r} has changed: the write of this entry met another write")
    return ("If-Match", entry.seen.etag)


def bound_to(replaces: Entry[Any], key: Key, if_exists: bool = False) -> Headers:
    """The conditional headers for `replaces` or `if_exists`, if the caller has given one."""
    if not isinstance(if_exists, bool):
        raise TypeError(f"if_exists is True or False, not {if_exists!r}")
    if replaces is WHATEVER:
        return [IF_EXISTS] if if_exists else []
    if if_exists:
        raise ValueError("a write has one condition: replaces and if_exists exclude each other")
    if not isinstance(replaces, Entry):
        raise TypeError(
            f"replaces is {replaces!r}: it has to be an entry that was read; leave it out to replace anything"
        )
    if replaces.key != to_text(key):
        raise ValueError(f"replaces is the entry of {replaces.key!r}, which says nothing of {to_text(key)!r}")
    return [unchanged(replaces)]


def _from_no_node(request: Request, answer: Answer) -> Refused:
    """The error for a success that no node would send. A proxy may have passed the write on."""
    why = "which is not from a node: is there a proxy, or another server?"
    return Refused(
        f"{request.method} {request.path}: {answer.status}, {why}",
        status=answer.status,
        request_id=request.write_id,
        maybe_applied=True,
    )


class Calls[T]:
    """The calls of a bucket, for any driver."""

    def __init__(
        self, sender: Sender, bucket: str, values: Values[T], options: Options, session: Session | None = None
    ) -> None:
        self.sender = sender
        self.session = session
        self.bucket = check_bucket(bucket)
        self.values = values
        self.options = options

    def deadline(self, options: Options) -> Deadline:
        """The deadline of a call that begins now."""
        return Deadline(options.timeout, self.sender.now())

    def send(self, keys: Iterable[Key], request: Request, deadline: Deadline) -> Steps[Answer]:
        """Sends a request for these keys, in the session if the bucket has one."""
        if self.session is None:
            return self.sender.send(request, deadline)
        return self.session.send([(self.bucket, to_bytes(key)) for key in keys], request, deadline)

    def token(self, key: Key) -> str:
        return self._own_session().token((self.bucket, to_bytes(key)))

    def resume(self, key: Key, token: str) -> None:
        self._own_session().resume((self.bucket, to_bytes(key)), token)

    def _own_session(self) -> Session:
        if self.session is None:
            raise TypeError("only a session has tokens: open the bucket from client.session()")
        return self.session

    def get(self, key: Key, given: Mapping[str, Any]) -> Steps[Found[T, Any]]:
        options = self.options.having(given, "key", *OF_GETS)
        entry = yield from self._read(key, options, self.deadline(options))
        entry.read()
        return entry

    def _read(self, key: Key, options: Options, deadline: Deadline) -> Steps[Found[T, Any]]:
        request = Request("GET", path_of(self.bucket, key), options.for_reads, work=Work.GET)
        answer = yield from self.send([key], request, deadline)
        return entry_of(answer, to_text(key), self.values)

    def _read_to_replace(self, key: Key, options: Options, deadline: Deadline) -> Steps[Found[T, Any]]:
        """Reads the entry for a conditional write."""
        entry = yield from self._read(key, options, deadline)
        if entry.exists and entry.seen.etag is None:
            raise Refused(f"the answer for {entry.key!r} came without its ETag: does a proxy remove it?")
        return entry

    def put(
        self,
        key: Key,
        value: T,
        given: Mapping[str, Any],
        replaces: Entry[Any] = WHATEVER,
        context: str | None = None,
        if_exists: bool = False,
    ) -> Steps[Present[T]]:
        check_names(given, ("key", "value", "replaces", "if_exists", "context", *OF_PUTS))
        headers = bound_to(replaces, key, if_exists)
        if context is not None:
            headers.append(("Starling-Context", context))
        return (yield from self._put(key, value, given, headers))

    def create(self, key: Key, value: T, given: Mapping[str, Any]) -> Steps[Present[T]]:
        check_names(given, ("key", "value", *OF_PUTS))
        return (yield from self._put(key, value, given, [IF_ABSENT]))

    def _put(self, key: Key, value: T, given: Mapping[str, Any], headers: Headers) -> Steps[Present[T]]:
        others = dict(given)
        attributes = check_attributes(others.pop("content_type", None), others.pop("meta", None))
        options = self.options.having(others)
        body = self.values.form.to_body(value, attributes)
        try:
            answer = yield from self._write("PUT", key, body, headers, options, self.deadline(options))
        except Conflict as conflict:
            if IF_ABSENT in headers:
                conflict.args = (f"{to_text(key)!r} exists already, so nothing was written",)
            raise
        return self._written(key, value, body, answer)

    def delete(
        self, key: Key, given: Mapping[str, Any], replaces: Entry[Any] = WHATEVER, if_exists: bool = False
    ) -> Steps[None]:
        options = self.options.having(given, "key", "replaces", "if_exists", *OF_READS)._replace(ttl=None)
        headers = bound_to(replaces, key, if_exists)
        yield from self._write("DELETE", key, None, headers, options, self.deadline(options))

    def touch(
        self, key: Key, ttl: Any, given: Mapping[str, Any], replaces: Entry[Any] = WHATEVER
    ) -> Steps[bool]:
        options = self.options.having(given, "key", "ttl", "replaces", *OF_READS)
        options = options._replace(ttl=check_ttl(ttl))
        bound = bound_to(replaces, key)
        deadline = self.deadline(options)
        while True:
            try:
                answer = yield from self._write("PATCH", key, None, bound, options, deadline)
                return not answer.is_missing
            except Refused as error:
                if error.code != HAS_SIBLINGS:
                    raise
            # Siblings must be merged to get one expiry, and only the client can merge them.
            entry = yield from self._read_to_replace(key, options, deadline)
            if not entry:
                return False
            body = rewritten(entry)
            try:
                yield from self._write("PUT", key, body, bound or [unchanged(entry)], options, deadline)
                return True
            except Conflict:
                if bound:
                    raise

    def edit(
        self, key: Key, given: Mapping[str, Any], replaces: Entry[Any] = WHATEVER, if_exists: bool = False
    ) -> Steps[Counters]:
        check_names(given, ("key", "replaces", "if_exists", *OF_EDITS, *OF_WRITES))
        edit = encode_edit(given)
        defaults = self.options._replace(ttl=None) if edit.is_check else self.options
        options = defaults.having({name: given.get(name) for name in OF_WRITES})
        return (yield from self._edit(key, edit, bound_to(replaces, key, if_exists), options))

    def increment(
        self, key: Key, path: str, by: int, given: Mapping[str, Any], if_exists: bool = False
    ) -> Steps[int]:
        options = self.options.having(given, "key", "path", "by", "if_exists", *OF_WRITES)
        conditions = bound_to(WHATEVER, key, if_exists)
        counters = yield from self._edit(key, encode_edit({"increment": {path: by}}), conditions, options)
        return counters[path]

    def increment_stored(self, key: Key, path: str, by: int) -> Steps[int | None]:
        """Increments a number in an existing value, also in an `lww` bucket.

        Returns `None` if a retry has found the increment done, and the value replaced since.
        """
        edit = encode_edit({"increment": {path: by}})
        request = self._request("POST", key, edit.json, [("Content-Type", "application/json")], self.options)
        request.query += "&rewrite=true"
        answer = yield from self.send([key], request, self.deadline(self.options))
        if answer.status != 200:
            raise _from_no_node(request, answer)
        counters = edit.counters_in(answer.json())
        return None if counters is None else counters[path]

    def _edit(self, key: Key, edit: Edit, conditions: Headers, options: Options) -> Steps[Counters]:
        """Sends an edit, and releases its sender's name only if the first try has settled it.

        Otherwise a try may still be under way, and the nodes need the receipt to count it once.
        """
        headers = [*conditions, ("Content-Type", "application/json")]
        request = self._request("POST", key, edit.json, headers, options)
        name = request.sender_name = SenderName(self.sender.names)
        try:
            answer = yield from self.send([key], request, self.deadline(options))
        except (Conflict, Refused) as refusal:
            if request.tries == 1 and not refusal.maybe_applied:
                name.release()
            raise
        response = None
        with contextlib.suppress(Refused):
            response = answer.json()
        counters = edit.counters_in(response)
        if answer.status != 200 or counters is None:
            raise _from_no_node(request, answer)
        if request.tries == 1:
            name.release()
        self.sender.hints.log_once(response)
        return counters

    def _request(self, method: str, key: Key, data: bytes, headers: Headers, options: Options) -> Request:
        write_id = new_request_id()
        headers = [*headers, ("Idempotency-Key", write_id)]
        query = options.for_writes + (f"&ttl={options.ttl}" if options.ttl else "")
        path = path_of(self.bucket, key)
        return Request(method, path, query, headers, data, write_id=write_id, work=Work.WRITE)

    def _write(
        self, method: str, key: Key, body: Body | None, headers: Headers, options: Options, deadline: Deadline
    ) -> Steps[Answer]:
        if body is not None:
            headers = [*headers, *body.attributes.headers()]
            if body.encoding:
                headers.append(("Content-Encoding", body.encoding))
        request = self._request(method, key, b"" if body is None else body.data, headers, options)
        answer = yield from self.send([key], request, deadline)
        if answer.status != 204 and not (method == "PATCH" and answer.is_missing):
            raise _from_no_node(request, answer)
        return answer

    def _written(self, key: Key, value: T, body: Body, answer: Answer) -> Present[T]:
        return Present(to_text(key), seen_in(answer, 1), [body], self.values, value)

    def update(
        self, key: Key, function: Callable[[Draft[Any]], object], given: Mapping[str, Any]
    ) -> Steps[Found[T, Any]]:
        options = self.options.having(given, "key", "function", *OF_WRITES)
        deadline = self.deadline(options)
        turn = self.sender.turns.get().enter((self.bucket, to_bytes(key)))
        try:
            yield from self._come(turn, deadline)
            while True:
                entry = yield from self._read_to_replace(key, options, deadline)
                draft: Draft[T] = Draft(entry)
                if not (yield from self._change(draft, function, deadline)):
                    return entry
                try:
                    return (yield from self._store(key, draft, options, deadline))
                except Conflict as conflict:
                    if deadline.has_passed(self.sender.now()):
                        said = f"other writers of {entry.key!r} were faster for {options.timeout:g} s"
                        raise Unavailable(
                            f"{said}: try again later", code=conflict.code, request_id=conflict.request_id
                        ) from conflict
        finally:
            self.sender.turns.get().leave(turn)

    def _come(self, turn: Turn, deadline: Deadline) -> Steps[None]:
        """Waits for an update's turn, for at most half of the timeout."""
        last = self.sender.now() + deadline.seconds / 2
        while not turn.came.done() and self.sender.now() < last:
            yield Until(turn.came, min(self.sender.now() + LONGEST_SECONDS, last))
            self.sender.turns.get().pass_over(turn.name)

    def _change(
        self, draft: Draft[T], function: Callable[[Draft[T]], object], deadline: Deadline
    ) -> Steps[bool]:
        """Runs the function on the draft. Returns whether there is anything to store."""
        before = self._encoded(draft)
        began = self.sender.now()
        returned = yield Ask(function, draft)
        deadline.end += self.sender.now() - began
        if draft.is_deleted:
            return draft.exists
        has_changed = self._encoded(draft) != before
        # A function may assign an unchanged value and return it, so allow results that are in the value.
        if returned is not None and not has_changed and not is_in(returned, draft.value):
            raise TypeError(
                f"the function returned {type(returned).__name__} and changed nothing: it has to change "
                "entry.value, in place or by an assignment"
            )
        # Merged siblings are written back even if the function changes nothing.
        return has_changed or draft.seen.versions > 1

    def _store(self, key: Key, draft: Draft[T], options: Options, deadline: Deadline) -> Steps[Found[T, Any]]:
        """Writes the draft, on the condition that the key is unchanged."""
        headers = [unchanged(draft)]
        if draft.is_deleted:
            answer = yield from self._write(
                "DELETE", key, None, headers, options._replace(ttl=None), deadline
            )
            return Missing(draft.key, seen_in(answer, 0), [], self.values)
        # The value keeps its expiry, unless the bucket or the call sets a `ttl`.
        ttl = options.ttl or ("keep" if draft.exists else None)
        body = rewritten(draft)
        answer = yield from self._write("PUT", key, body, headers, options._replace(ttl=ttl), deadline)
        return self._written(key, draft.value, body, answer)

    def _encoded(self, entry: Entry[T]) -> bytes | None:
        value = entry.value
        return None if value is None and not entry.exists else self.values.form.encode(value)
