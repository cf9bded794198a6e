"""A transfer between two accounts: no money appears, none gets lost, and no account is overdrawn.

One atomic batch changes both accounts, and stores the id of the transfer. So a repeated transfer counts once.

Needs: an exact bucket that has both accounts. For accounts in two buckets or systems, see saga.py.
Gives up: transfers of one account take turns.

    ./scripts/example.sh transfer
"""

import secrets
import sys
from concurrent.futures import ThreadPoolExecutor

import starling


class Bank:
    def __init__(self, db: starling.Client, name: str) -> None:
        self.name = name
        self.bucket: starling.Bucket[int] = db.json("bank", default=0)
        self.bucket.configure(exact=True)

    def open(self, account: str, cents: int) -> None:
        self.bucket.create(self._key(account), cents)

    def transfer(self, transfer_id: str, payer: str, payee: str, cents: int) -> bool:
        """Returns false if the payer has too little. After an error, call it again with the same id."""
        if payer == payee or cents <= 0:
            raise ValueError("a transfer needs two accounts and an amount above 0")
        done_key = f"{self.name}/transfers/{transfer_id}"
        while True:
            read = self.bucket.atomic().get(self._key(payer)).get(self._key(payee)).get(done_key)
            source, target, done = read.commit()
            if done or source.value < cents:
                return done.exists
            booking = self.bucket.atomic()
            booking.put(source.key, source.value - cents, replaces=source)
            booking.put(target.key, target.value + cents, replaces=target)
            booking.create(done_key, cents, ttl="30d")
            try:
                booking.commit()
                return True
            except starling.Conflict:
                continue  # Another transfer was faster. Nothing was written.

    def balances(self, *accounts: str) -> list[int]:
        """Reads the balances of these accounts atomically."""
        read = self.bucket.atomic()
        for account in accounts:
            read.get(self._key(account))
        return [entry.value for entry in read.commit()]

    def _key(self, account: str) -> str:
        return f"{self.name}/accounts/{account}"


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    bank = Bank(starling.Client(nodes), name=secrets.token_hex(4))
    bank.open("ada", 1000)
    bank.open("alan", 0)

    with ThreadPoolExecutor(8) as tellers:
        done = list(tellers.map(lambda number: bank.transfer(f"{number}", "ada", "alan", 300), range(8)))
    print(f"{len(done)} transfers of 300 cents at once: {sum(done)} done")
    print("ada has {}, alan has {}".format(*bank.balances("ada", "alan")))


if __name__ == "__main__":
    main()
