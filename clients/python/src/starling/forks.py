"""Connections and locks don't survive a fork: the child needs its own."""

import os
from typing import Protocol
from weakref import WeakSet


class Renewable(Protocol):
    """An object that must be reset in a forked child."""

    def renew(self) -> None:
        """Called in the child, before anything else runs there."""


_all: WeakSet[Renewable] = WeakSet()


def renew_after_fork(one: Renewable) -> None:
    """Calls the object's `renew` in each forked child, without keeping the object alive."""
    _all.add(one)


def _renew_all() -> None:
    for one in list(_all):
        one.renew()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_renew_all)
