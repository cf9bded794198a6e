"""A cart that several devices change at the same time: an added item is never lost, and never there twice.

Each change is an edit that names one item. A device sends no copy of the cart, so it can't undo the changes
of another device.

Needs: a document bucket.
Levels: quorum, the default. Each device sees all that was done before, with one node of three down.
Gives up: if one device adds an item while another removes it, the item stays.

    ./scripts/example.sh cart
"""

import secrets
import sys
from concurrent.futures import ThreadPoolExecutor

import starling


class Carts:
    def __init__(self, db: starling.Client) -> None:
        self.bucket: starling.Bucket[dict[str, list[str]]] = db.json("shopping-carts", default={"items": []})
        self.bucket.configure(documents=True)

    def add(self, owner: str, item: str) -> None:
        """Adds an item, unless the cart has it. After an error, call it again."""
        self.bucket.edit(owner, add={"/items": [item]})

    def remove(self, owner: str, item: str) -> None:
        self.bucket.edit(owner, remove={"/items": [item]})

    def items(self, owner: str) -> list[str]:
        return sorted(self.bucket.get(owner).value["items"])


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    carts, ada = Carts(starling.Client(nodes)), f"ada-{secrets.token_hex(4)}"

    with ThreadPoolExecutor() as devices:
        list(devices.map(lambda item: carts.add(ada, item), ["bread", "milk", "tea"]))
        print("three devices at once:", *carts.items(ada))

        for change in [devices.submit(carts.remove, ada, "bread"), devices.submit(carts.add, ada, "cake")]:
            change.result()
        print("no bread, says the laptop; cake, says the phone:", *carts.items(ada))


if __name__ == "__main__":
    main()
