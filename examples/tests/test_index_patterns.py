"""The patterns with indexes keep their promises while a node dies."""

import pytest
import starling
from accounts import Accounts
from conftest import Load
from leases import Queue


def test_one_of_several_users_gets_an_address(db: starling.Client, load: Load) -> None:
    accounts = Accounts(db, "sign-up")
    owners: dict[int, str] = {}

    def sign_up(number: int) -> None:
        user, mail = f"user-{number}", f"Mail+{number // 4}@example.org"
        is_done = accounts.sign_up(user, mail)
        assert accounts.sign_up(user, mail) == is_done
        if is_done:
            assert owners.setdefault(number // 4, user) == user

    for address in range(load(sign_up) // 4):
        assert accounts.owner(f"mail+{address}@example.org") == owners[address]
    assert len(list(accounts.bucket.list("sign-up/"))) == len(owners)


def test_changes_and_swaps_leave_each_address_with_one_owner(db: starling.Client, load: Load) -> None:
    accounts = Accounts(db, "change")
    for user in range(5):
        assert accounts.sign_up(f"user-{user}", f"{user}@example.org")

    def change(number: int) -> None:
        if number % 2:
            accounts.swap_mails(f"user-{number % 5}", f"user-{number % 3}")
        else:
            accounts.change_mail(f"user-{number % 5}", f"{number % 7}@example.org")

    load(change)
    owners = {it.value["mail"]: it.key.removeprefix("change/") for it in accounts.bucket.list("change/")}
    assert len(owners) == 5
    for mail in (f"{number}@example.org" for number in range(7)):
        assert accounts.owner(mail) == owners.get(mail)
    with pytest.raises(KeyError):
        accounts.change_mail("nobody", "nobody@example.org")


def test_each_job_is_finished_once_although_workers_die(db: starling.Client, load: Load) -> None:
    queue = Queue(db, "load")
    finished: list[str] = []

    def work(number: int) -> None:
        queue.add(f"{number}", f"task-{number}")
        dies = number % 3 == 0
        lease = queue.take(f"worker-{number}", seconds=0 if dies else 600)
        if lease and not dies:
            assert queue.finish(lease)
            finished.append(lease.value["task"])

    jobs = load(work)
    while lease := queue.take("last", seconds=600):
        assert queue.finish(lease)
        finished.append(lease.value["task"])
    assert sorted(finished) == sorted(f"task-{number}" for number in range(jobs))


def test_a_late_worker_cannot_finish_or_extend_a_job_that_it_has_lost(db: starling.Client) -> None:
    queue = Queue(db, "late")
    queue.add("1", "task")
    late, current = queue.take("ada", seconds=0), queue.take("ada", seconds=600)
    assert late and current and queue.take("alan", seconds=600) is None
    assert queue.extend(late, 600) is None and not queue.finish(late)
    extended = queue.extend(current, 600)
    assert extended and queue.finish(extended)
    queue.add("1", "task")
    assert queue.take("alan", seconds=600) is None
