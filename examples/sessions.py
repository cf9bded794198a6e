"""Sessions that expire by themselves when they are not used.

Each use extends the session's expiry. While a node stalls, that write can win against a concurrent logout,
so a logout leaves a marker that outlives the session. No cleanup is needed: an expired session reads as
deleted at once, on every node, and its space is reclaimed later.

    ./scripts/example.sh sessions
"""

import hashlib
import secrets
import sys
import time

import starling

TTL_SECONDS = 10


def key_of(session: str) -> str:
    """Keys appear in logs, lists and backups. With a hash, nobody can take a session's id from them."""
    return hashlib.sha256(session.encode()).hexdigest()


class Sessions:
    def __init__(self, db: starling.Client) -> None:
        self.users = db.text("sessions")
        self.users.configure(resolve="lww")

    def begin(self, user: str) -> str:
        """Begins a session and returns its secret id."""
        session = secrets.token_urlsafe()
        self.users.create(key_of(session), user, ttl=TTL_SECONDS)
        return session

    def user_of(self, session: str) -> str | None:
        """Returns the user, and extends the session. `None` for an expired, ended or unknown session."""
        key = key_of(session)
        found, ended = self.users.get_many([key, f"ended/{key}"])
        if found.value and not ended and self.users.touch(key, TTL_SECONDS):
            return found.value
        return None

    def end(self, session: str) -> None:
        key = key_of(session)
        self.users.put(f"ended/{key}", "", ttl="1d")
        self.users.delete(key)


def main() -> None:
    nodes = sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)]
    sessions = Sessions(starling.Client(nodes))
    session = sessions.begin("ada")
    for _ in range(3):
        time.sleep(TTL_SECONDS / 2)
        print("in use:", sessions.user_of(session))
    time.sleep(TTL_SECONDS + 0.5)
    print("after a pause:", sessions.user_of(session))


if __name__ == "__main__":
    main()
