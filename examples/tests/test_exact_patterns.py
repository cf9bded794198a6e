"""The patterns in exact buckets keep their promises while a node dies."""

import pytest
import starling
from conftest import Load
from lock import Locks, Printer
from names import Names
from stock import Stock
from transfer import Bank


def test_each_item_is_sold_once_and_has_its_order(db: starling.Client, load: Load) -> None:
    stock = Stock(db)
    bought: dict[int, list[str]] = {}

    def buy(number: int) -> None:
        item, order = number // 6, f"order-{number}"
        with pytest.raises(starling.Conflict):  # Six buyers want each of these offers of four.
            stock.offer(f"item-{item}", 4)
            stock.offer(f"item-{item}", 4)
        has_bought = stock.buy(f"item-{item}", order)
        assert stock.buy(f"item-{item}", order) == has_bought
        if has_bought:
            bought.setdefault(item, []).append(order)

    for item in range(load(buy) // 6):
        assert len(bought[item]) == 4 and stock.left(f"item-{item}") == 0
        assert stock.orders(f"item-{item}") == sorted(bought[item])


def test_a_name_has_one_owner_and_a_user_has_one_name(db: starling.Client, load: Load) -> None:
    names = Names(db, "test")
    load(lambda number: names.claim(f"user-{number % 5}", f"name-{number % 7}"))
    users = {entry.key.rpartition("/")[2]: entry.value for entry in names.bucket.list("test/users/")}
    owners = {entry.value: entry.key.rpartition("/")[2] for entry in names.bucket.list("test/names/")}
    assert users and users == owners
    assert len(list(names.bucket.list("test/names/"))) == len(users)
    assert all(names.owner(name.upper()) == user for user, name in users.items())


def test_a_lock_has_one_holder_and_its_numbers_grow(db: starling.Client, load: Load) -> None:
    locks, printers = Locks(db), [Printer() for _ in range(4)]
    holders: dict[int, int] = {}

    def work(number: int) -> None:
        lock = number % 4
        held = locks.acquire(f"lock-{lock}", f"worker-{number}", seconds=600)
        assert holders.setdefault(lock, number) == number
        held.extend(600)
        assert printers[lock].accepts(held.number)
        del holders[lock]
        held.release()

    load(work)
    assert not list(locks.bucket.list("lock-"))


def test_an_expired_lock_cannot_be_extended(db: starling.Client) -> None:
    locks = Locks(db)
    old = locks.acquire("expiring", "ada", seconds=0.05)
    assert locks.acquire("expiring", "alan", seconds=600).number > old.number
    with pytest.raises(starling.Conflict):
        old.extend(600)


def test_transfers_keep_the_sum_and_count_once(db: starling.Client, load: Load) -> None:
    bank, accounts = Bank(db, "test"), ["a", "b", "c", "d"]
    for account in accounts:
        bank.open(account, 100)
    booked: list[tuple[str, str]] = []

    def pay(number: int) -> None:
        payer, payee = accounts[number % 4], accounts[(number + 1 + number // 4 % 3) % 4]
        if bank.transfer(f"{number}", payer, payee, 70):
            booked.append((payer, payee))
            assert bank.transfer(f"{number}", payer, payee, 70)
        balances = bank.balances(*accounts)
        assert sum(balances) == 400 and min(balances) >= 0

    load(pay)
    assert booked
    moved = [sum((payee == account) - (payer == account) for payer, payee in booked) for account in accounts]
    assert bank.balances(*accounts) == [100 + 70 * times for times in moved]
