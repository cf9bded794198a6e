"""A saga: a trip is booked with three services or with none, even if a worker dies midway.

The trip's record says whether it is being booked or cancelled. Any worker goes on from there and asks all
services again: each gives the same answer as before, and what is cancelled stays cancelled.

Levels: quorum, the default, so that each worker sees how far a trip is.
Gives up: isolation. Others may see a flight booked, and cancelled a moment later. `run_all` reads every trip.

    ./scripts/example.sh saga
"""

import contextlib
import secrets
import sys

import starling

SERVICES = ["flight", "hotel", "car"]
STATES = ["", "booking", "booked", "cancelling", "cancelled"]


class Services:
    """Simulates the external services."""

    def __init__(self, db: starling.Client) -> None:
        # Of siblings the last one in the alphabet counts: "cancelled" and "sold out" before "booked".
        self.answers = db.text("bookings", default="", merge=lambda a, b: max(a, b))

    def book(self, trip: str, service: str) -> bool:
        is_sold_out = service == "car" and trip.endswith("Oslo")
        with contextlib.suppress(starling.Conflict):  # It was asked before, or has cancelled.
            self.answers.create(f"{trip}/{service}", "sold out" if is_sold_out else "booked")
        return self.answers.get(f"{trip}/{service}").value == "booked"

    def cancel(self, trip: str, service: str) -> None:
        self.answers.put(f"{trip}/{service}", "cancelled")


class Trips:
    def __init__(self, db: starling.Client, services: Services) -> None:
        self.services = services
        self.states = db.text("trips", default="", merge=lambda a, b: max(a, b, key=STATES.index))

    def run(self, trip: str) -> str:
        """Books a trip, or goes on with it, and returns how it ended. Two workers may do so at once."""
        state = self.move(trip, "", "booking")
        if state == "booking":
            is_booked = all(self.services.book(trip, service) for service in SERVICES)
            state = self.move(trip, "booking", "booked" if is_booked else "cancelling")
        if state == "cancelling":
            for service in SERVICES:
                self.services.cancel(trip, service)
            state = self.move(trip, "cancelling", "cancelled")
        return state

    def move(self, trip: str, before: str, after: str) -> str:
        """Moves a trip to `after` if its state is `before`. Returns its state."""

        def change(state: starling.Draft[str]) -> None:
            state.value = after if state.value == before else state.value

        return self.states.update(trip, change).value

    def run_all(self) -> None:
        """Goes on with the trips of workers that have died. Let it run now and then."""
        for trip in self.states.list():
            if trip.value in ("booking", "cancelling"):
                print(trip.key.partition("/")[2], "goes on:", self.run(trip.key))


def main() -> None:
    db = starling.Client(sys.argv[1:] or [f"http://127.0.0.1:{port}" for port in (7070, 7080, 7090)])
    trips, run = Trips(db, Services(db)), secrets.token_hex(4)
    print("Rome:", trips.run(f"{run}/Rome"))
    print("Oslo, where no car is left:", trips.run(f"{run}/Oslo"))
    trips.move(f"{run}/Lima", "", "booking")
    trips.services.book(f"{run}/Lima", "flight")
    print("Lima: the worker dies when it has the flight")
    trips.run_all()


if __name__ == "__main__":
    main()
