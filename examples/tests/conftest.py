"""Fixtures for the patterns: three nodes, and load while one of them dies."""

import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import starling
from cluster import Cluster, free_base_port, start

WORKERS = 6
# Calls between two looks at whether the node is dead.
WAVE = 12
# Machines that run tests may be slow.
TIMEOUT_SECONDS = 30.0

type Load = Callable[[Callable[[int], object]], int]


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes on ports of their own. All tests share them, and leave them running."""
    if "CLUSTER_BINARY" not in os.environ:
        pytest.skip("CLUSTER_BINARY names no starling binary")
    with start(tmp_path_factory.mktemp("cluster"), free_base_port()) as started:
        yield started


@pytest.fixture
def db(cluster: Cluster) -> starling.Client:
    return starling.Client(cluster.urls, timeout=TIMEOUT_SECONDS)


@pytest.fixture
def load(cluster: Cluster) -> Iterator[Load]:
    """Calls a function with 0, 1, 2 and so on from several threads, before, while and after a node is killed.

    Returns how many calls there were. The node is back when the test is over.
    """

    def run(work: Callable[[int], object]) -> int:
        calls = 0
        with ThreadPoolExecutor(WORKERS) as workers, ThreadPoolExecutor(1) as killer:

            def wave() -> None:
                nonlocal calls
                list(workers.map(work, range(calls, calls + WAVE)))
                calls += WAVE

            for _ in range(3):
                wave()
            killing = killer.submit(cluster.kill, 2)
            while not killing.done():
                wave()
            killing.result()
            for _ in range(3):
                wave()
        return calls

    yield run
    cluster.restart(2)
