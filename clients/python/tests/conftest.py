"""Shared fixtures."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from .cluster import Cluster, free_base_port, start


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes on ports of their own. All tests share them, and leave them running."""
    if "CLUSTER_BINARY" not in os.environ:
        pytest.skip("CLUSTER_BINARY names no starling binary")
    with start(tmp_path_factory.mktemp("cluster"), free_base_port()) as started:
        yield started
