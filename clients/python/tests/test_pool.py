"""Which connections are kept."""

from starling.nodes import Address
from starling.pool import MOST_CONNECTIONS, Pool

A, B = Address("http", "a", 1), Address("http", "b", 2)


class Connection:
    """A connection that does nothing."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self.is_old = False
        self.is_broken = False

    def has_expired(self) -> bool:
        return self.is_old

    def is_available(self) -> bool:
        return not self.is_broken


def test_the_connection_that_was_used_last_is_used_again() -> None:
    pool = Pool(Connection)
    (one, _), (two, _) = pool.take(A), pool.take(A)
    assert one is not two
    assert pool.give_back(A, two)
    assert pool.give_back(A, one)
    assert pool.take(B)[0].address == B
    assert pool.take(A) == (one, [])


def test_expired_and_broken_connections_are_left_over() -> None:
    pool = Pool(Connection)
    old, broken = pool.take(A)[0], pool.take(A)[0]
    broken.is_broken = True
    assert not pool.give_back(A, broken)
    pool.give_back(A, old)
    old.is_old = True
    fresh, left_over = pool.take(A)
    assert fresh is not old
    assert left_over == [old]


def test_no_more_are_open_than_there_may_be() -> None:
    pool = Pool(Connection)
    for _ in range(2):
        taken = [pool.take(A)[0] for _ in range(MOST_CONNECTIONS)]
        for connection in taken:
            pool.give_back(A, connection)
    another, left_over = pool.take(B)
    assert left_over == taken[:1]
    pool.give_back(B, another)
    assert len(pool.empty()) == MOST_CONNECTIONS
    assert pool.empty() == []
