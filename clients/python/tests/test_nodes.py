"""The order of the nodes, and their pauses."""

import logging

import pytest

from starling.nodes import Node, Nodes, Standing, parse_addresses


class Time:
    """A clock that stands still until it is set."""

    def __init__(self) -> None:
        self.seconds = 100.0

    def now(self) -> float:
        return self.seconds


@pytest.fixture
def time() -> Time:
    return Time()


@pytest.fixture
def nodes(time: Time) -> Nodes:
    return Nodes(parse_addresses("http://a:1,http://b:2,http://c:3"), time.now)


def first_of(nodes: Nodes) -> Node:
    return nodes.route().first[0]


def names(nodes: list[Node]) -> list[str]:
    return [node.address.host for node in nodes]


def test_each_call_begins_with_the_next_node_and_goes_round(nodes: Nodes) -> None:
    routes = [names(list(nodes.route().first)) for _ in range(4)]
    assert routes == [["a", "b", "c"], ["b", "c", "a"], ["c", "a", "b"], ["a", "b", "c"]]


def test_a_silent_node_is_paused_for_a_second_and_twice_as_long_each_time(nodes: Nodes, time: Time) -> None:
    node = first_of(nodes)
    for pause in (1, 2, 4, 8, 16, 30, 30):
        nodes.lost(node, time.now(), "no answer")
        time.seconds += pause - 0.01
        assert nodes.standing(node) is Standing.PAUSED
        time.seconds += 0.01
        assert nodes.standing(node) is Standing.DUE


def test_simultaneous_failures_count_once(nodes: Nodes, time: Time) -> None:
    node, began = first_of(nodes), time.now()
    time.seconds += 0.5
    for _ in range(10):
        nodes.lost(node, began, "no answer")
    time.seconds += 1
    assert nodes.standing(node) is Standing.DUE


def test_only_one_call_asks_whether_a_node_is_back(nodes: Nodes, time: Time) -> None:
    node = first_of(nodes)
    nodes.lost(node, time.now(), "no answer")
    time.seconds += 1
    assert [nodes.standing(node) for _ in range(3)] == [Standing.DUE, Standing.PAUSED, Standing.PAUSED]
    # A probe that was given up halfway blocks nobody.
    time.seconds += 0.26
    assert nodes.standing(node) is Standing.DUE
    nodes.answered(node)
    assert [nodes.standing(node) for _ in range(3)] == [Standing.OPEN] * 3


def test_a_busy_node_is_paused_for_as_long_as_it_says(nodes: Nodes, time: Time) -> None:
    node = first_of(nodes)
    nodes.busy(node, 7, "overloaded")
    nodes.answered(node)  # to a request from before
    time.seconds += 6.9
    assert node in nodes.route().last
    time.seconds += 0.1
    assert nodes.standing(node) is Standing.OPEN


def test_paused_nodes_come_last_and_the_first_to_return_before_others(nodes: Nodes, time: Time) -> None:
    a, b, _ = list(nodes.route().first)
    nodes.busy(a, 9, "overloaded")
    nodes.lost(b, time.now(), "no answer")
    route = nodes.route()
    assert (names(list(route.first)), names(list(route.last))) == (["c"], ["b", "a"])


def test_pauses_and_returns_are_logged_once(
    nodes: Nodes, time: Time, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "starling")
    node, began = first_of(nodes), time.now()
    for _ in range(3):
        nodes.lost(node, began, "no answer")
    for _ in range(3):
        nodes.answered(node)
    assert [record.levelname for record in caplog.records] == ["WARNING", "INFO"]
    assert "http://a:1" in caplog.text


@pytest.mark.parametrize(
    ("text", "urls"),
    [
        ("http://a:7070, https://b", ["http://a:7070", "https://b:443"]),
        ("http://[::1]:7070/", ["http://[::1]:7070"]),
        ("https://proxy/starling/", ["https://proxy:443/starling"]),
    ],
)
def test_addresses_are_urls_with_commas_between_them(text: str, urls: list[str]) -> None:
    assert [str(address) for address in parse_addresses(text)] == urls


@pytest.mark.parametrize(
    "text",
    ["", ",", "localhost:7070", "a", "ftp://a", "http://user:secret@a", "http://a?b", "http://bü_cher"],
)
def test_invalid_addresses_are_rejected(text: str) -> None:
    with pytest.raises(ValueError):
        parse_addresses(text)


@pytest.mark.parametrize("text", ["db-1:7070", "10.0.0.1:7070", "//db-1:7070", "https://db-1:7070,db-2:7070"])
def test_an_address_without_a_scheme_is_refused_with_both_remedies(text: str) -> None:
    with pytest.raises(ValueError, match="write https://HOST:PORT, or http://HOST:PORT"):
        parse_addresses(text)
