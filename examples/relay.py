"""The outbox of outbox.py without polling: a relay hears of each changed order, and publishes its events.

The relay stores its position after the events are published. So after a crash it misses nothing.

Needs: a bucket with the property `changes`.
Gives up: an event may be published twice, under the same id.

    ./scripts/example.sh relay
"""

import secrets
import sys
import threading
from collections.abc import Callable

import starling
from outbox import Shop


class Relay:
    def __init__(self, db: starling.Client, shop: Shop, prefix: str = "") -> None:
        self.shop, self.prefix = shop, prefix
        shop.orders.configure(changes=True)
        # Everything before a stored position was published, so either of two positions will do.
        self.positions: starling.Bucket[str] = db.text("positions", default="beginning", merge=min)

    def run(self, until: Callable[[], bool] = lambda: False) -> None:
        """Publishes events as they are written. A reset needs no special care: it brings all orders again."""
        name = f"relay/{self.prefix}"
        position = self.positions.get(name).value
        for page in self.shop.orders.changes(self.prefix, since=position):
            for order in page:
                if order.value["events"]:
                    self.shop.publish_events(order.key)
            if page.next != position:
                position = self.positions.put(name, page.next).value
            if until():
                return


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    db, run = starling.Client(nodes), f"{secrets.token_hex(4)}/"
    published: list[str] = []

    def publish(event: str, text: str) -> None:
        published.append(event)
        print("published:", text.removeprefix(run))

    shop = Shop(db, publish)
    relay = Relay(db, shop, prefix=run)
    customer = threading.Timer(0.2, shop.move, [f"{run}order 1", "placed"])
    customer.start()
    relay.run(until=lambda: len(published) == 1)
    customer.join()
    print("the order is paid while no relay runs, and a new relay starts")
    shop.move(f"{run}order 1", "paid")
    Relay(db, shop, prefix=run).run(until=lambda: len(published) == 2)


if __name__ == "__main__":
    main()
