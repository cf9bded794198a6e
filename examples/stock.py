"""Limited stock: each item is sold once, and each sale has its order.

One atomic batch takes an item from the stock and writes the order. It fails if no item is left.

Needs: an exact bucket.
Gives up: nobody can buy while most replicas of the bucket are down.

    ./scripts/example.sh stock
"""

import secrets
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import starling


class Stock:
    def __init__(self, db: starling.Client) -> None:
        self.bucket: starling.Bucket[Any] = db.json("stock", default={"left": 0})
        self.bucket.configure(exact=True)

    def offer(self, item: str, count: int) -> None:
        self.bucket.create(f"items/{item}", {"left": count})

    def buy(self, item: str, order: str) -> bool:
        """Returns whether the order has got an item. After an error, call it again with the same order."""
        order_key = f"orders/{item}/{order}"
        sale = self.bucket.atomic()
        sale.create(order_key, {"item": item})
        sale.edit(f"items/{item}", increment={"/left": -1}, at_least={"/left": 0})
        try:
            sale.commit()
            return True
        except starling.Conflict as conflict:
            return order_key in conflict.keys  # Either the order exists already, or the item is sold out.

    def left(self, item: str) -> int:
        return int(self.bucket.get(f"items/{item}").value["left"])

    def orders(self, item: str) -> list[str]:
        return [order.key.rpartition("/")[2] for order in self.bucket.list(f"orders/{item}/")]


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    stock, item = Stock(starling.Client(nodes)), f"ticket-{secrets.token_hex(4)}"
    stock.offer(item, 10)

    with ThreadPoolExecutor(8) as buyers:
        bought = list(buyers.map(lambda buyer: stock.buy(item, f"order-{buyer}"), range(30)))
    print(f"{len(bought)} buyers, {sum(bought)} tickets sold")
    print(f"{len(stock.orders(item))} orders, {stock.left(item)} tickets left")


if __name__ == "__main__":
    main()
