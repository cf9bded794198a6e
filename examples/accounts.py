"""Accounts with a unique e-mail address.

The address is a field of the account. A unique index finds the account, and refuses a second one with the
same address.

Needs: an exact bucket with a unique index.
Gives up: nobody can sign up or be found while most replicas of the bucket are down.

    ./scripts/example.sh accounts
"""

import contextlib
import secrets
import sys

import starling

type Account = dict[str, str]


class Accounts:
    def __init__(self, db: starling.Client, site: str) -> None:
        self.site = site
        self.bucket: starling.Bucket[Account, None] = db.json("site-accounts")
        by_mail = {"fields": ["/site", "/mail"], "unique": True}
        self.bucket.configure(exact=True, indexes={"by-mail": by_mail})

    def sign_up(self, user: str, mail: str) -> bool:
        """Returns false if the address or the id is taken. After an error, call it again with the same id."""
        account = {"site": self.site, "mail": mail.lower()}
        try:
            self.bucket.create(self._key(user), account)
            return True
        except starling.NotUnique:
            return False
        except starling.Conflict:
            return self.bucket.get(self._key(user)).value == account

    def owner(self, mail: str) -> str | None:
        key = next(self.bucket.find_keys("by-mail", self.site, mail.lower()), None)
        return None if key is None else key.removeprefix(f"{self.site}/")

    def change_mail(self, user: str, mail: str) -> bool:
        """Returns false if somebody else has the address. The same write frees the old one."""

        def change(account: starling.Draft[Account | None]) -> None:
            if account.value is None:
                raise KeyError(user)
            account.value["mail"] = mail.lower()

        try:
            self.bucket.update(self._key(user), change)
            return True
        except starling.NotUnique:
            return False

    def swap_mails(self, one: str, other: str) -> None:
        """Exchanges two addresses. The index checks only the result of an atomic batch."""
        while one != other:
            first, second = self.bucket.get_many([self._key(one), self._key(other)])
            if not first or not second:
                raise KeyError(other if first else one)
            swap = self.bucket.atomic()
            swap.put(first.key, {**first.value, "mail": second.value["mail"]}, replaces=first)
            swap.put(second.key, {**second.value, "mail": first.value["mail"]}, replaces=second)
            with contextlib.suppress(starling.Conflict):  # An account has changed since the read.
                swap.commit()
                return

    def _key(self, user: str) -> str:
        return f"{self.site}/{user}"


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    accounts = Accounts(starling.Client(nodes), site=secrets.token_hex(4))
    for user, mail in [("ada", "ada@example.org"), ("eve", "Ada@example.org"), ("eve", "eve@example.org")]:
        print(f"{user} signs up as {mail}:", "done" if accounts.sign_up(user, mail) else "taken")
    for mail in ("ada@example.org", "office@example.org"):
        print(f"eve changes to {mail}:", "done" if accounts.change_mail("eve", mail) else "taken")
    accounts.swap_mails("ada", "eve")
    print("after a swap, office@example.org belongs to", accounts.owner("office@example.org"))


if __name__ == "__main__":
    main()
