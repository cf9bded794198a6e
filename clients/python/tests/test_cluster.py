"""The behaviours of all clients, against a real cluster whose nodes are killed in between."""

import secrets
import time

import pytest

from .cluster import Cluster
from .play import read_behaviours
from .play.clients import KINDS, connect
from .play.matching import Names
from .play.player import Player

BEHAVIOURS = read_behaviours("cluster")

# Machines that run tests may be slow.
TIMEOUT_SECONDS = 20.0


@pytest.mark.cluster
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("name", BEHAVIOURS)
def test_behaviour(name: str, kind: str, cluster: Cluster) -> None:
    behaviour = BEHAVIOURS[name]
    bucket = behaviour.get("bucket", {"name": "carts"})
    bucket = {**bucket, "name": f"{bucket['name']}-{secrets.token_hex(4)}"}
    special = {"pause": time.sleep, "kill": cluster.kill, "restart": cluster.restart}
    options = {"timeout": TIMEOUT_SECONDS, **behaviour.get("client", {})}
    with connect(kind, cluster.urls, **options) as client:
        Player(client, bucket, time.monotonic, Names(), special).play(behaviour["steps"])
