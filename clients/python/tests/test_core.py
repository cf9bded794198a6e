"""The core alone, in a world whose time stands still unless a test lets it pass."""

import json
from collections.abc import Callable
from datetime import timedelta
from itertools import pairwise
from typing import Any

import pytest

import starling
from starling.answers import Answer, Lost, NoConnection, Outcome
from starling.many import BucketCalls
from starling.nodes import parse_addresses
from starling.options import Options
from starling.sending import Sender
from starling.steps import Ask, Outgoing, Steps, Try, Wait
from starling.values import Json, Values


class World:
    """Drives calls without a network. `handle` simulates the nodes, and may advance the clock."""

    def __init__(
        self, handle: Callable[[World, Outgoing], Outcome], nodes: str = "http://a:1,http://b:2"
    ) -> None:
        self.seconds = 1000.0
        self.connection_seconds = 0.0
        """How long it takes until a connection is free."""
        self.sent: list[tuple[float, Outgoing]] = []
        self._handle = handle
        sender = Sender(parse_addresses(nodes), self.now, [])
        self.calls: BucketCalls[Any] = BucketCalls(sender, "b", Values(Json()), Options())

    def now(self) -> float:
        return self.seconds

    def run[T](self, steps: Steps[T]) -> T:
        came: Any = None
        while True:
            try:
                step = steps.send(came)
            except StopIteration as end:
                result: T = end.value
                return result
            came = None
            if isinstance(step, Wait):
                assert step.seconds > 0
                self.seconds += step.seconds
            elif isinstance(step, Try):
                self.seconds += self.connection_seconds
                outgoing = step.prepare()
                came = NoConnection() if outgoing is None else self._send(outgoing)
            else:
                assert isinstance(step, Ask), "nobody else updates the key"
                came = step.function(step.argument)

    def _send(self, outgoing: Outgoing) -> Outcome:
        self.sent.append((self.seconds - 1000, outgoing))
        return self._handle(self, outgoing)

    def operations(self) -> list[list[dict[str, Any]]]:
        """The operations of each batch that was sent."""
        return [json.loads(outgoing.body)["operations"] for _, outgoing in self.sent if outgoing.body]


def answer(status: int, said: Any = None, **headers: str) -> Answer:
    pairs = [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]
    if isinstance(said, dict) and "code" in said:
        pairs += [(b"content-type", b"application/problem+json"), (b"starling-error", said["code"].encode())]
    return Answer(status, pairs, b"" if said is None else json.dumps(said).encode())


def unavailable(world: World, outgoing: Outgoing) -> Outcome:
    return answer(503, {"code": "unavailable", "detail": "too few replicas are up", "maybe_applied": False})


def silence(world: World, outgoing: Outgoing) -> Outcome:
    world.seconds = outgoing.until
    return Lost("no answer", was_sent=True)


def test_waits_double_from_50_ms_to_a_second_until_the_deadline() -> None:
    world = World(unavailable)
    with pytest.raises(starling.Unavailable, match="too few replicas are up"):
        world.run(world.calls.put("k", 1, {"timeout": 10}))
    times = [at for at, _ in world.sent]
    assert times[0::2] == times[1::2], "both nodes are asked at once"
    waits = [later - earlier for earlier, later in pairwise(times[0::2])]
    expected = [0.05, 0.1, 0.2, 0.4, 0.8, *[1] * (len(waits) - 5)]
    assert all(0.7 * about <= wait <= 1.3 * about for wait, about in zip(waits, expected, strict=True)), waits
    assert 8.5 < times[-1] < 10


def test_a_silent_cluster_is_asked_three_times() -> None:
    world = World(silence, nodes="http://a:1,http://b:2,http://c:3")
    with pytest.raises(starling.MaybeWritten) as raised:
        world.run(world.calls.put("k", 1, {"timeout": 3}))
    assert [round(at, 3) for at, _ in world.sent] == [0, 1, 2]
    assert world.seconds <= 1003
    sent = dict(world.sent[0][1].headers)
    assert raised.value.request_id == sent["Starling-Request-Id"]


def test_reads_are_never_in_doubt() -> None:
    world = World(silence)
    with pytest.raises(starling.Unavailable):
        world.run(world.calls.get("k", {}))


def test_an_update_that_always_loses_the_race_gives_up_at_the_deadline() -> None:
    def always_slower(world: World, outgoing: Outgoing) -> Outcome:
        world.seconds += 0.03
        if outgoing.method == "GET":
            return answer(200, 1, etag='"e1"')
        return answer(412, {"code": "precondition-failed", "detail": "changed", "maybe_applied": False})

    def add_one(entry: starling.Entry[int]) -> None:
        entry.value += 1

    world = World(always_slower)
    with pytest.raises(starling.Unavailable, match="other writers"):
        world.run(world.calls.update("k", add_one, {}))
    keys = [
        dict(outgoing.headers)["Idempotency-Key"] for _, outgoing in world.sent if outgoing.method == "PUT"
    ]
    assert len(set(keys)) == len(keys) > 50
    assert world.seconds <= 1005.1


def done(world: World, outgoing: Outgoing) -> Outcome:
    results = [{"status": 204, "siblings": 1} for _ in json.loads(outgoing.body)["operations"]]
    return answer(200, {"failed": 0, "results": results})


def test_requests_have_up_to_1000_keys() -> None:
    world = World(done)
    world.run(world.calls.put_many(((str(key), key) for key in range(2_500)), {}))
    assert [len(operations) for operations in world.operations()] == [1_000, 1_000, 500]


def test_requests_have_up_to_16_mib() -> None:
    world = World(done)
    world.run(world.calls.put_many({str(key): "x" * (6 << 20) for key in range(3)}, {}))
    assert [len(operations) for operations in world.operations()] == [2, 1]


def test_later_batches_are_not_sent_after_a_whole_batch_fails() -> None:
    world = World(silence)
    with pytest.raises(starling.SomeFailed) as raised:
        world.run(world.calls.put_many(((str(key), key) for key in range(1_500)), {}))
    assert all(len(operations) == 1_000 for operations in world.operations())
    errors = raised.value.errors
    assert len(errors) == 1_500
    assert isinstance(errors["999"], starling.MaybeWritten)
    assert isinstance(errors["1000"], starling.Unavailable)
    assert world.seconds <= 1005


def test_each_key_knows_whether_it_is_in_doubt() -> None:
    def half(world: World, outgoing: Outgoing) -> Outcome:
        failed = {"code": "x", "detail": "failed", "retry_after": 1}
        return answer(
            200,
            {
                "results": [
                    {"status": 504, "maybe_applied": operation["key"] == "a", **failed}
                    for operation in json.loads(outgoing.body)["operations"]
                ]
            },
        )

    world = World(half)
    with pytest.raises(starling.SomeFailed, match="'a', 'b'") as raised:
        world.run(world.calls.put_many({"a": 1, "b": 2}, {}))
    assert isinstance(raised.value.errors["a"], starling.MaybeWritten)
    assert isinstance(raised.value.errors["b"], starling.Unavailable)


def test_get_many_hands_over_what_it_could_read() -> None:
    def first_only(world: World, outgoing: Outgoing) -> Outcome:
        good = {"status": 200, "key": "a", "siblings": 1, "value": "MQ=="}
        return answer(200, {"results": [good, {"status": 403, "code": "forbidden", "detail": "no right"}]})

    world = World(first_only)
    with pytest.raises(starling.SomeFailed, match="no right") as raised:
        world.run(world.calls.get_many(["a", "b"], {}))
    assert raised.value.keys == ["b"]
    assert [entry.value for entry in raised.value.done] == [1]


def test_a_lost_answer_to_a_bare_post_is_not_asked_for_again() -> None:
    from starling.raw import send_raw

    world = World(silence)
    with pytest.raises(starling.MaybeWritten):
        world.run(send_raw(world.calls.sender, Options(), "POST", "/v1/tokens", {"json": {"name": "x"}}))
    assert len(world.sent) == 1


@pytest.mark.parametrize("options", [{"timout": 1}, {"timeout": "5s"}, {"timeout": -1}, {"consistency": 2}])
def test_wrong_options_are_refused_by_name(options: dict[str, Any]) -> None:
    with pytest.raises((TypeError, ValueError), match=next(iter(options))):
        Options().having(options)


@pytest.mark.parametrize(
    ("ttl", "sent"),
    [
        (1800, "1800000ms"),
        (0.25, "250ms"),
        (timedelta(minutes=30), "1800000ms"),
        ("30m", "30m"),
        ("none", "none"),
    ],
)
def test_a_ttl_is_seconds_a_timedelta_or_text(ttl: Any, sent: str) -> None:
    assert Options().having({"ttl": ttl}).ttl == sent


@pytest.mark.parametrize(
    ("ttl", "said"),
    [
        (0, "ttl is 0, but the least is 1 ms; 'none'"),
        (-5, "ttl is -5, but the least is"),
        (0.0001, "the least is"),
        (float("nan"), "the least is"),
        (timedelta(0), "the least is"),
        (1_800_000_000, "ttl is 1800000000, but the most is 3650 days from now"),
        (float("inf"), "the most is"),
        (True, "ttl is a number of seconds, a timedelta, or text such as '30m', not True"),
        (b"30m", "ttl is a number of seconds"),
    ],
)
def test_a_wrong_ttl_is_refused_with_the_reason(ttl: Any, said: str) -> None:
    with pytest.raises((TypeError, ValueError), match=said):
        Options().having({"ttl": ttl})


def test_touch_needs_a_ttl() -> None:
    nothing: Any = None
    with pytest.raises(TypeError, match="ttl is a number of seconds"):
        World(silence).run(World(silence).calls.touch("k", nothing, {}))


@pytest.mark.parametrize("token", ["", "\n", "a\nb", "ü"])
def test_a_token_that_can_be_none_is_refused(token: str) -> None:
    with pytest.raises(ValueError, match="token"):
        starling.Client("http://a", token=token)


def test_asking_whether_a_node_is_back_takes_a_quarter_of_a_second_at_most() -> None:
    def a_is_silent(world: World, outgoing: Outgoing) -> Outcome:
        if outgoing.address.host == "a":
            return silence(world, outgoing)
        world.seconds += 0.1  # Beside a quicker node, the probe would be shorter.
        return answer(200, 1)

    world = World(a_is_silent)
    for _ in range(3):
        world.run(world.calls.get("k", {}))
        world.seconds += 1.1
    began = {outgoing.target: at for at, outgoing in world.sent if outgoing.address.host == "a"}
    ended = {
        outgoing.target: outgoing.until - 1000 for _, outgoing in world.sent if outgoing.address.host == "a"
    }
    assert len(began) == 2
    assert ended["/readyz"] - began["/readyz"] == pytest.approx(0.25)


def test_an_answer_that_leaves_operations_out_settles_nothing() -> None:
    world = World(lambda world, outgoing: answer(200, {"results": [{"status": 204}]}))
    with pytest.raises(starling.SomeFailed, match="1 results for 2 operations") as raised:
        world.run(world.calls.put_many({"a": 1, "b": 2}, {}))
    assert [type(error) for error in raised.value.errors.values()] == [starling.MaybeWritten] * 2


def test_waiting_for_a_connection_is_no_fault_of_the_node() -> None:
    def slow(world: World, outgoing: Outgoing) -> Outcome:
        assert outgoing.until - world.seconds == pytest.approx(1), "a try has its whole share"
        return silence(world, outgoing) if outgoing.address.host == "a" else answer(200, 1)

    world = World(slow)
    world.connection_seconds = 0.5
    assert world.run(world.calls.get("k", {"timeout": 3})).value == 1
    world.connection_seconds = 3
    with pytest.raises(starling.Unavailable, match="connections of the client were busy"):
        world.run(world.calls.put("k", 1, {"timeout": 3}))
    assert len(world.sent) == 2


def test_the_time_of_an_updates_function_does_not_count() -> None:
    def change(entry: starling.Entry[int]) -> None:
        world.seconds += 60
        entry.value += 1

    world = World(lambda world, outgoing: answer(200 if outgoing.method == "GET" else 204, 1, etag='"e1"'))
    assert world.run(world.calls.update("k", change, {})).value == 2


def plain(text: str, kind: str = "text/plain; charset=utf-8") -> Answer:
    return Answer(400, [(b"Content-Type", kind.encode())], text.encode())


def test_an_error_shows_what_was_said_in_plain_text() -> None:
    world = World(lambda *_: plain("This port speaks TLS: begin the address with https://\n"))
    with pytest.raises(starling.Refused, match="400, This port speaks TLS: begin"):
        world.run(world.calls.get("k", {}))


def test_plain_text_is_shown_in_one_short_line() -> None:
    assert str(plain("no\r\n\x1b[31mhealthy\0 \u202eupstream")) == "400, no [31mhealthy upstream"
    assert str(plain("x" * 200)) == f"400, {'x' * 200}"
    assert str(plain("é" * 5_000)) == f"400, {'é' * 199}…"
    for silent in (plain(" \n"), plain("<h1>Bad Request</h1>", kind="text/html")):
        assert str(silent) == "400, without an explanation"


ORDER = {"state": "paid", "lines": [{"id": 7}], "copies": 1}


def set_state(entry: starling.Entry[Any]) -> str:
    entry.value["state"] = "paid"
    return "paid"


@pytest.mark.parametrize(
    "function",
    [
        set_state,
        lambda entry: entry.value,
        lambda entry: entry.value["lines"][0],
        lambda entry: entry.value.setdefault("copies", 1),
        lambda entry: next(iter(entry.value)),
    ],
)
def test_an_update_that_changes_nothing_may_return_what_the_value_has(
    function: Callable[[Any], object],
) -> None:
    world = World(lambda world, outgoing: answer(200, ORDER, etag='"e1"'))
    assert world.run(world.calls.update("k", function, {})).value == ORDER
    assert [outgoing.method for _, outgoing in world.sent] == ["GET"]


@pytest.mark.parametrize(
    "function",
    [
        lambda entry: entry.value["copies"] + 1,
        lambda entry: entry.value["copies"] == 1,
        lambda entry: entry.value | {"state": "sent"},
        lambda entry: dict(entry.value),
        lambda entry: list(entry.value["lines"]),
    ],
)
def test_an_update_that_returns_something_new_and_changes_nothing_is_a_mistake(
    function: Callable[[Any], object],
) -> None:
    world = World(lambda world, outgoing: answer(200, ORDER, etag='"e1"'))
    with pytest.raises(TypeError, match="changed nothing"):
        world.run(world.calls.update("k", function, {}))


def test_only_an_entry_of_the_same_key_can_be_replaced() -> None:
    world = World(lambda _, sent: answer(200, 1, etag='"e"') if sent.method == "GET" else answer(204))
    seen = world.run(world.calls.get("k", {}))
    assert world.run(world.calls.put("k", 2, {}, seen)).value == 2
    nothing: Any = None
    with pytest.raises(TypeError, match="leave it out"):
        world.run(world.calls.put("k", 2, {}, nothing))
    with pytest.raises(ValueError, match="says nothing of 'other'"):
        world.run(world.calls.put("other", 2, {}, seen))


@pytest.mark.parametrize(
    "change",
    [lambda calls: calls.touch("k", "1h", {}), lambda calls: calls.update("k", lambda entry: None, {})],
)
def test_a_value_that_came_without_its_etag_is_not_replaced(change: Callable[[Any], Steps[Any]]) -> None:
    has_siblings = {"code": "has-siblings", "detail": "it has siblings", "maybe_applied": False}
    world = World(lambda _, sent: answer(200, 1) if sent.method == "GET" else answer(409, has_siblings))
    with pytest.raises(starling.Refused, match="without its ETag"):
        world.run(change(world.calls))
    assert world.sent[-1][1].method == "GET"


def test_retries_at_a_stopped_node_leave_connections_for_the_others() -> None:
    world = World(unavailable, nodes="http://stopped:1,http://healthy:2")
    waiting = []
    for key in range(100):
        call = world.calls.put(str(key), 1, {})
        step = next(call)
        while isinstance(step, Try):
            outgoing = step.prepare()
            if outgoing is not None and outgoing.address.host == "stopped":
                waiting.append(call)
                break
            step = call.send(NoConnection() if outgoing is None else unavailable(world, outgoing))
    assert len(waiting) == 24


def test_a_client_that_fails_fast_asks_no_paused_node_and_never_waits() -> None:
    is_up = False
    world = World(lambda world, outgoing: answer(200, 1) if is_up else Lost("refused", was_sent=False))
    world.calls.sender.fail_fast()
    for _ in range(5):
        with pytest.raises(starling.Unavailable):
            world.run(world.calls.get("k", {}))
    assert (len(world.sent), world.seconds) == (2, 1000)
    is_up = True
    world.seconds += 1
    assert world.run(world.calls.get("k", {})).value == 1
