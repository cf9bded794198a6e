"""Fixtures for pytest, which finds them once the package is installed."""

from collections.abc import Iterator

import pytest

from .client import Client
from .testing import Node


@pytest.fixture(scope="session")
def starling_node() -> Iterator[Node]:
    """One real node for all tests. Its `url` is for the application's settings."""
    with Node() as node:
        yield node


@pytest.fixture
def starling_db(starling_node: Node) -> Iterator[Client]:
    """A client of that node. All buckets are empty."""
    starling_node.clear()
    with Client(starling_node.url) as db:
        yield db
