"""Packet loss between nodes. The whole run moves into a network namespace of its own, which ends with it."""

import ctypes
import os
import shutil
import subprocess
from collections.abc import Iterable

from .relay import FRONT

CLONE_NEWNET = 0x40000000


def tool(name: str) -> str | None:
    return shutil.which(name, path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")


def enter_namespace() -> str | None:
    """Returns what is missing for packet loss, or None once this process has its own network."""
    ip, nft = tool("ip"), tool("nft")
    if os.geteuid() != 0:
        return "root"
    if not ip or not nft:
        return "the packages iproute2 and nftables"
    if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        return "the right to make a network namespace"
    subprocess.run([ip, "link", "set", "lo", "up"], check=True)
    try:
        lose([1], 0)
    except subprocess.CalledProcessError:
        return "a kernel with nftables"
    return None


def lose(ports: Iterable[int], percent: int) -> None:
    """Drops this share of the packets between the nodes and the relay. Call it only in the namespace."""
    listed = ", ".join(map(str, ports))
    rules = "\n".join(
        f"ip {end}addr {FRONT} tcp {end}port {{ {listed} }} numgen random mod 100 < {percent} drop"
        for end in "sd"
    )
    # The table has to exist before it can be deleted.
    script = "table inet chaos\ndelete table inet chaos\n"
    script += f"table inet chaos {{\nchain loss {{\ntype filter hook input priority 0;\n{rules}\n}}\n}}\n"
    subprocess.run(
        [tool("nft") or "nft", "-f", "-"], input=script, text=True, check=True, capture_output=True
    )
