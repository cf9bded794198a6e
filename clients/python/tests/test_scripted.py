"""The behaviours of all clients, against scripted servers."""

from typing import Any

import pytest

from .play import read_behaviours
from .play.clients import KINDS, connect
from .play.clocks import use_clock
from .play.matching import Names
from .play.player import Player
from .play.servers import Script, serve

BEHAVIOURS = read_behaviours("scripted")


class ScriptedPlayer(Player):
    """Tells the servers before each step what they will be asked."""

    script: Script
    is_within = False

    def _step(self, step: dict[str, Any]) -> None:
        if self.is_within or "pause" in step:
            super()._step(step)
            return
        self.is_within = True
        self.script.begin(step.get("exchanges", []), is_ordered="together" not in step)
        try:
            super()._step(step)
        finally:
            self.is_within = False
            self.script.end()


def has_silence(behaviour: dict[str, Any]) -> bool:
    """Whether a server lets its client wait."""
    exchanges = [exchange for step in behaviour["steps"] for exchange in step.get("exchanges", [])]
    return any(exchange["answer"].get("fails") in ("silent", "slow") for exchange in exchanges)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("name", BEHAVIOURS)
def test_behaviour(name: str, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    behaviour, names = BEHAVIOURS[name], Names()
    clock = use_clock(monkeypatch, runs=has_silence(behaviour))
    script = Script(names, clock)
    with (
        serve(behaviour.get("nodes", ["up"]), script) as urls,
        connect(kind, urls, **behaviour.get("client", {})) as client,
    ):
        bucket = behaviour.get("bucket", {"name": "carts"})
        player = ScriptedPlayer(client, bucket, clock.now, names, {"pause": script.pause})
        player.script = script
        player.play(behaviour["steps"])
