"""Joins the clusters of a run as sites. They call each other only through a relay of their own."""

from collections.abc import Sequence

from . import relay
from .lab import ALL_NODES, Lab


def connect(labs: Sequence[Lab]) -> None:
    """Tells each site the way to all others. `starling verify` then shares its buckets."""
    folder = labs[0].folder / "sites"
    folder.mkdir()
    labs[0].start_relay(folder)
    for lab in labs:
        lab.site_relay = folder
        for other in labs:
            if other is not lab:
                targets = map(other.http_port, ALL_NODES)
                ports = [relay.tell(folder, "route", lab.site, other.site, 0, it) for it in targets]
                urls = ",".join(f"http://{relay.FRONT}:{port}" for port in ports)
                lab.insist(1, "site", "add", other.site, "--url", urls)
                lab.other_sites.append(other.site)
