"""Each pattern keeps its promise while a node dies."""

import contextlib
import socket
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import cache
import pytest
import starling
from cart import Carts
from conftest import TIMEOUT_SECONDS, WAVE, Load
from consumer import Accounts, Payment
from counter import Views
from outbox import Shop
from saga import SERVICES, Services, Trips
from sessions import Sessions, key_of


class Crash(Exception):
    """A process dies here: nothing that comes after it in the program is done."""


def test_a_cart_has_each_item_once_and_none_that_was_taken_out(db: starling.Client, load: Load) -> None:
    carts = Carts(db)

    def change(number: int) -> None:
        cart = f"cart-{number % 4}"
        carts.add(cart, f"{number}")
        if number % 3 == 0:  # One device adds an item while another device removes one.
            carts.add(cart, f"unwanted-{number}")
            with ThreadPoolExecutor(1) as other_device:
                adding = other_device.submit(carts.add, cart, f"meanwhile-{number}")
                carts.remove(cart, f"unwanted-{number}")
                adding.result()
        carts.add(cart, f"{number}")
        if number % 3 == 1:
            carts.remove(cart, f"{number}")

    calls = load(change)
    items = Counter(item for cart in range(4) for item in carts.items(f"cart-{cart}"))
    kept = [f"{number}" for number in range(calls) if number % 3 != 1]
    assert items == Counter(kept + [f"meanwhile-{number}" for number in range(0, calls, 3)])


def test_each_view_counts_once(db: starling.Client, load: Load) -> None:
    views, pages = Views(db), ["page-0", "page-1", "page-2"]
    share = load(lambda number: views.count(pages[number % 3])) // 3
    assert [views.total(page) for page in pages] == [share] * 3
    assert views.count(pages[0]) == share + 1
    assert views.total("never-seen") == 0


def test_a_session_lives_on_while_it_is_used_and_ends_for_good(db: starling.Client) -> None:
    sessions = Sessions(db)
    session = sessions.begin("ada")
    began = sessions.users.get(key_of(session))
    assert sessions.user_of(session) == "ada"
    used = sessions.users.get(key_of(session))
    assert began.expires and used.expires and began.expires < used.expires
    sessions.end(session)
    assert sessions.user_of(session) is None
    assert not sessions.users.get(key_of(session))
    assert not any(session in entry.key for entry in sessions.users.list())


def test_each_payment_counts_once(db: starling.Client, load: Load) -> None:
    accounts = Accounts(db)

    def deliver(number: int) -> None:
        payment = number // 3  # Each comes three times, at nearly the same time.
        accounts.consume(Payment(f"{payment}", f"account-{payment % 4}", cents=payment))

    payments = load(deliver) // 3
    assert sum(accounts.balance(f"account-{account}") for account in range(4)) == sum(range(payments))


def test_each_change_of_an_order_is_published(db: starling.Client, load: Load) -> None:
    published: list[str] = []

    def publish(event: str, _: str) -> None:
        published.append(event)
        if event.startswith("dies-after-"):
            raise Crash

    def order(number: int) -> None:
        name = ["dies-before", "dies-after", "lives"][number % 3] + f"-{number}"
        shop = Shop(db, publish)
        shop.move(name, "placed")
        shop.move(name, "paid")
        if name.startswith("dies-before"):
            return
        with contextlib.suppress(Crash):
            shop.publish_events(name)

    calls = load(order)
    before = Counter(published)
    assert not any(event.startswith("dies-before") for event in before)
    later: list[str] = []
    shop = Shop(db, lambda event, _: later.append(event))
    shop.publish_all()
    names = [["dies-before", "dies-after", "lives"][number % 3] + f"-{number}" for number in range(calls)]
    assert {*before, *later} == {f"{name}-{state}" for name in names for state in ("placed", "paid")}
    later.clear()
    shop.publish_all()
    assert not later, "what was published stays in the outbox"


class DyingServices(Services):
    """Services whose caller dies at one of its calls: before it, or when it is done."""

    def __init__(self, db: starling.Client, dies_at: int) -> None:
        super().__init__(db)
        self.moments = count()
        self.dies_at = dies_at

    def _live(self) -> None:
        if next(self.moments) == self.dies_at:
            raise Crash

    def book(self, trip: str, service: str) -> bool:
        self._live()
        is_booked = super().book(trip, service)
        self._live()
        return is_booked

    def cancel(self, trip: str, service: str) -> None:
        self._live()
        super().cancel(trip, service)
        self._live()


def test_a_trip_is_booked_as_a_whole_or_not_at_all(db: starling.Client, load: Load) -> None:
    moments = 4 * len(SERVICES) + 1

    def travel(number: int) -> None:
        city = "Oslo" if number % 2 else "Rome"  # In Oslo there are no cars.
        trips = Trips(db, DyingServices(db, dies_at=number // 2 % moments))
        with contextlib.suppress(Crash):
            trips.run(f"{number}/{city}")

    calls = load(travel)
    services = Services(db)
    trips = Trips(db, services)
    unfinished = [trip.value for trip in trips.states.list() if trip.value in ("booking", "cancelling")]
    assert {*unfinished} == {"booking", "cancelling"}, "no worker has died"
    trips.run_all()
    ends = {f"{number}/Oslo": "cancelled" for number in range(1, calls, 2)}
    ends |= {f"{number}/Rome": "booked" for number in range(0, calls, 2)}
    assert {trip.key: trip.value for trip in trips.states.get_many(ends)} == ends
    bookings = {f"{trip}/{service}": end for trip, end in ends.items() for service in SERVICES}
    assert {booking.key: booking.value for booking in services.answers.get_many(bookings)} == bookings


@pytest.fixture
def patient_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache, "PATIENCE_SECONDS", TIMEOUT_SECONDS)


@pytest.mark.usefixtures("patient_cache")
def test_a_cached_answer_is_not_asked_for_again(db: starling.Client, load: Load) -> None:
    asked = Counter[str]()

    def ask(question: str) -> str:
        asked[question] += 1
        return f"answer to {question}"

    answers = cache.Cache(db, ask, ttl="1h")

    def look(number: int) -> None:
        # Each question is asked in every wave, by one caller.
        question = f"question {number % WAVE}"
        assert answers.get(question) == f"answer to {question}"

    load(look)
    assert [*asked.values()] == [1] * WAVE


@pytest.mark.usefixtures("patient_cache")
def test_no_cached_answer_is_older_than_its_ttl(db: starling.Client, load: Load) -> None:
    ttl_seconds = 0.05
    asked = count()
    cached_until: dict[str, float] = {}
    answers = cache.Cache(db, lambda _: f"answer {next(asked)}", ttl=f"{ttl_seconds * 1000:.0f}ms")

    def look(_: int) -> None:
        began = time.time()
        answer = answers.get("the time")
        # The answer was cached before a caller first saw it, so it must expire within one ttl of that.
        until = cached_until.setdefault(answer, time.time() + ttl_seconds)
        assert began <= until

    load(look)
    assert len(cached_until) > 1, "no answer has expired"


def test_callers_get_answers_without_the_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache, "PATIENCE_SECONDS", 0.1)
    with socket.socket() as closed:
        # Bound but not listening: nobody else can get the port, and connections are refused.
        closed.bind(("127.0.0.1", 0))
        nobody = starling.Client(f"http://127.0.0.1:{closed.getsockname()[1]}")
        answers = cache.Cache(nobody, lambda question: f"answer to {question}", ttl="1h")
        assert answers.get("this") == "answer to this"
