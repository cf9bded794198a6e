"""Unique names: a name belongs to one user, and a user has one name.

Each name is a key that holds its owner. One atomic batch claims the new name, frees the old one, and changes
the user.

Needs: an exact bucket.
Gives up: nobody can choose a name while most replicas of the bucket are down.

    ./scripts/example.sh names
"""

import secrets
import sys

import starling


class Names:
    def __init__(self, db: starling.Client, site: str) -> None:
        self.site = site
        self.bucket: starling.Bucket[str, None] = db.text("names")
        self.bucket.configure(exact=True)

    def claim(self, user: str, name: str) -> bool:
        """Gives a user this name in place of the old one. Returns false if somebody else has it."""
        while True:
            old = self.bucket.get(f"{self.site}/users/{user}")
            if old and self._key(old.value) == self._key(name):
                return True
            change = self.bucket.atomic()
            change.put(old.key, name, replaces=old)
            change.create(self._key(name), user)
            if old:
                change.delete(self._key(old.value))
            try:
                change.commit()
                return True
            except starling.Conflict as conflict:
                if old.key not in conflict.keys:
                    return False

    def owner(self, name: str) -> str | None:
        return self.bucket.get(self._key(name)).value

    def _key(self, name: str) -> str:
        return f"{self.site}/names/{name.casefold()}"


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    names = Names(starling.Client(nodes), site=secrets.token_hex(4))
    for user, name in [("user-1", "Ada"), ("user-2", "ada"), ("user-1", "Countess"), ("user-2", "ada")]:
        print(f"{user} claims {name}:", "done" if names.claim(user, name) else "taken")


if __name__ == "__main__":
    main()
