"""An outbox: one write changes an order and notes the event, so neither is ever there without the other.

The event stays in the order's record until it is published. If the process dies before that, the next
`publish_all` finds the event.

Levels: quorum, the default. With less, an order could be paid and nobody would ever hear of it.
Gives up: an event may be published twice, under the same id (consumer.py shows how to count it once), and the
events of an order may come in another order. `publish_all` reads every order.

    ./scripts/example.sh outbox
"""

import secrets
import sys
from collections.abc import Callable
from typing import Any

import starling

STATES = ["", "placed", "paid", "sent"]
type Order = dict[str, Any]


def merge(a: Order, b: Order) -> Order:
    """Keeps the later state of the order, and the events of both versions."""
    return {"state": max(a["state"], b["state"], key=STATES.index), "events": a["events"] | b["events"]}


class Shop:
    def __init__(self, db: starling.Client, publish: Callable[[str, str], object]) -> None:
        self.publish = publish
        nothing = {"state": "", "events": {}}
        self.orders: starling.Bucket[Order] = db.json("shop", default=nothing, merge=merge)

    def move(self, number: str, state: str) -> None:
        """Takes an order to its next state, and notes the event. Doing it again changes nothing."""

        def change(order: starling.Draft[Order]) -> None:
            if STATES.index(order.value["state"]) < STATES.index(state):
                order.value["state"] = state
                order.value["events"][f"{number}-{state}"] = f"{number} is {state}"

        self.orders.update(number, change)

    def publish_events(self, number: str) -> None:
        """Publishes the events in the order's outbox, and only then removes them."""
        events = self.orders.get(number).value["events"]
        for event, text in events.items():
            self.publish(event, text)

        def change(order: starling.Draft[Order]) -> None:
            order.value["events"] = {e: text for e, text in order.value["events"].items() if e not in events}

        self.orders.update(number, change)

    def publish_all(self) -> None:
        """Publishes the events that crashed processes have left. Run it periodically."""
        for order in self.orders.list():
            if order.value["events"]:
                self.publish_events(order.key)


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    shop = Shop(
        starling.Client(nodes), publish=lambda event, text: print("published:", text.partition("/")[2])
    )
    run = secrets.token_hex(4)

    shop.move(f"{run}/order 1", "placed")
    shop.publish_events(f"{run}/order 1")
    shop.move(f"{run}/order 1", "paid")
    print("the shop dies before it publishes that, and starts again")
    shop.publish_all()


if __name__ == "__main__":
    main()
