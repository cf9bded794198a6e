"""Sessions, beyond the behaviours that all clients share. The tests take each step of a call themselves."""

from datetime import timedelta
from typing import Any

import pytest

import starling
from starling.answers import Answer
from starling.changes import wait_for_change
from starling.many import BucketCalls
from starling.nodes import parse_addresses
from starling.options import Options
from starling.sending import Sender
from starling.sessions import Session
from starling.steps import Step, Steps, Try, Until
from starling.values import Json, Values

NODE = "http://127.0.0.1:1"


@pytest.fixture
def calls() -> BucketCalls[Any]:
    sender = Sender(parse_addresses(NODE), lambda: 1.0, [])
    return BucketCalls(sender, "b", Values(Json()), Options(), Session(sender))


def token_in(step: Step) -> str:
    assert isinstance(step, Try)
    outgoing = step.prepare()
    assert outgoing is not None
    return dict(outgoing.headers)["Starling-Session"]


def found(value: int) -> Answer:
    return Answer(200, [(b"starling-session", b"A%d" % value), (b"etag", b'"%d"' % value)], b"%d" % value)


def finish(call: Steps[Any], answer: Answer) -> Any:
    with pytest.raises(StopIteration) as end:
        call.send(answer)
    return end.value.value


def read(calls: BucketCalls[Any], value: int) -> Any:
    call = calls.get("k", {})
    token_in(next(call))
    return finish(call, found(value))


def test_a_call_that_times_out_in_the_queue_lets_no_other_call_pass(calls: BucketCalls[Any]) -> None:
    first, second, third = calls.get("k", {}), calls.put("k", 1, {}), calls.get(b"k", {})
    assert token_in(next(first)) == token_in(next(calls.get("other", {}))) == "new"
    assert isinstance(next(second), Until)
    queued = next(third)
    with pytest.raises(starling.Unavailable):
        next(second)
    assert isinstance(queued, Until)
    assert not queued.came.done()
    finish(first, found(1))
    assert token_in(next(third)) == "A1"


def test_a_cancelled_call_frees_its_key(calls: BucketCalls[Any]) -> None:
    call = calls.get("k", {})
    next(call)
    call.close()
    assert read(calls, 1).value == 1


def test_wait_blocks_no_call_and_never_returns_an_older_value(calls: BucketCalls[Any]) -> None:
    waiting = wait_for_change(calls, read(calls, 1), 60, {})
    assert token_in(next(waiting)) == "A1"
    read(calls, 3)
    assert token_in(waiting.send(found(2))) == "A3"
    assert finish(waiting, found(3)).value == 3


def test_a_response_does_not_undo_resume(calls: BucketCalls[Any]) -> None:
    call = calls.get("k", {})
    token_in(next(call))
    calls.resume("k", "A9")
    finish(call, found(1))
    assert calls.token("k") == "A9"


def test_each_session_keeps_the_tokens_of_its_last_10_000_keys() -> None:
    session = starling.Client(NODE).session()
    bucket = session.json("b")
    for key in [*range(10_000), 0, 10_000]:
        bucket.resume(str(key), "A1")
    assert [session.text("b").token(key) for key in "012"] == ["A1", "new", "A1"]
    assert session.json("other").token("0") == session.session().json("b").token("0") == "new"


@pytest.mark.parametrize("bound", [1.001, timedelta(milliseconds=1001), "1001ms"])
def test_max_staleness_takes_seconds_a_timedelta_or_text(bound: Any) -> None:
    assert Options().having({"max_staleness": bound}).for_reads == "&max_staleness=1001ms"
