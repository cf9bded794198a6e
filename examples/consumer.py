"""A consumer that books each payment once, however often a queue delivers it.

The account's record stores each payment's id with its amount. So one write both books a payment and marks it
as seen.

Levels: quorum, the default. With less, a consumer may not see that a payment is booked already.
Gives up: an account's record grows with each payment, by the length of its id. Begin a new one before it has
tens of thousands, such as each month: `ada/2026-12`.

    ./scripts/example.sh consumer
"""

import contextlib
import secrets
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import starling


class Payment(NamedTuple):
    id: str
    account: str
    cents: int


type Booked = dict[str, int]


class Accounts:
    def __init__(self, db: starling.Client) -> None:
        # After a network partition, merging by id keeps the payments of both sides.
        self.bucket: starling.Bucket[Booked] = db.json("accounts", default={}, merge=lambda a, b: a | b)

    def consume(self, payment: Payment) -> None:
        """Books a payment. Tell the queue that it is done only when this has returned."""

        def book(account: starling.Draft[Booked]) -> None:
            account.value[payment.id] = payment.cents  # If it is there already, nothing is written.

        while True:
            with contextlib.suppress(starling.MaybeWritten):  # The id makes another try harmless.
                self.bucket.update(payment.account, book)
                return

    def balance(self, account: str) -> int:
        return sum(self.bucket.get(account).value.values())


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    accounts, ada = Accounts(starling.Client(nodes)), f"ada-{secrets.token_hex(4)}"
    payments = [Payment(f"payment-{number}", ada, cents=100) for number in range(50)]
    deliveries = payments * 3

    with ThreadPoolExecutor(8) as consumers:
        list(consumers.map(accounts.consume, deliveries))
    print(f"{len(deliveries)} deliveries of {len(payments)} payments: {accounts.balance(ada)} cents")


if __name__ == "__main__":
    main()
