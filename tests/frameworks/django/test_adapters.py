"""The promises of docs/django.md, on real nodes."""

import contextlib
import os
import pickle
import re
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import django
import httpx
import pytest
import starling
from django.conf import settings
from django.contrib.sessions.backends import cache as cache_sessions
from django.core.cache import cache, caches
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.test import override_settings
from settings import blocks
from starling.blocking import Driver
from starling.django import Cache
from starling.django.sessions import SessionStore

django.setup()
NODES = os.environ["TEST_NODES"]
db = starling.Client(NODES, timeout=60)


def cluster(*command):
    subprocess.run([Path(os.environ["REPOSITORY"], "scripts/cluster.sh"), *map(str, command)], check=True)


def only_cache(**options):
    backend = {"BACKEND": "starling.django.Cache", "LOCATION": NODES, "OPTIONS": {"timeout": 60, **options}}
    return override_settings(CACHES={"default": backend})


def new_session(seconds=None, user="ada"):
    session = SessionStore()
    session["user"] = user
    session.set_expiry(seconds)
    session.save()
    return session.session_key


@pytest.fixture
def shop():
    call_command("migrate")
    with socket.create_server(("127.0.0.1", 0)) as port:
        command = f"uvicorn --fd {port.fileno()} --factory django.core.asgi:get_asgi_application"
        with subprocess.Popen(command.split(), pass_fds=[port.fileno()]) as server:
            yield f"http://127.0.0.1:{port.getsockname()[1]}"
            server.kill()


def test_the_example_prints_its_output(capsys):
    exec(blocks("py"), {})
    assert capsys.readouterr().out == blocks("text")


def test_users_stay_logged_in_and_each_request_counts_once_while_nodes_are_killed(shop):
    browsers = {name: httpx.Client(base_url=shop, timeout=120, trust_env=False) for name in "abcd"}
    is_over, numbers = threading.Event(), []
    for name, browser in browsers.items():
        browser.get(f"login/{name}").raise_for_status()

    def browse(name):
        visits = 0
        while not is_over.is_set():
            page, visits = browsers[name].get("visit").raise_for_status().json(), visits + 1
            assert (page["user"], page["visits"]) == (name, visits)
            numbers.append(page["number"])

    def wait_for_visits():
        enough = len(numbers) + 40
        while len(numbers) < enough and not any(user.done() for user in users):
            time.sleep(0.05)

    with ThreadPoolExecutor(len(browsers)) as threads:
        users = [threads.submit(browse, name) for name in browsers]
        try:
            for node in (1, 2, 3):
                for fault in ("kill", "restart"):
                    wait_for_visits()
                    cluster(fault, node)
        finally:
            is_over.set()
    for user in users:
        user.result()
    assert sorted(numbers) == list(range(1, len(numbers) + 1))

    cookies = dict(browsers["a"].cookies)
    browsers["a"].get("logout").raise_for_status()
    assert httpx.get(f"{shop}/visit", cookies=cookies, timeout=120, trust_env=False).json()["user"] == ""


@pytest.fixture
def uwsgi(tmp_path: Path) -> Iterator[str]:
    """Four workers, which uWSGI forks without the hooks of Python."""
    with socket.create_server(("127.0.0.1", 0)) as port:
        command = f"uwsgi --http-socket fd://{port.fileno()} --module preloaded --need-app --master"
        options = f"--processes 4 --die-on-term --logto {tmp_path}/log"
        with subprocess.Popen([*command.split(), *options.split()], pass_fds=[port.fileno()]) as server:
            yield f"http://127.0.0.1:{port.getsockname()[1]}"
            server.terminate()


def test_under_uwsgi_each_user_gets_their_own_session(uwsgi: str, tmp_path: Path) -> None:
    def browse(user: str) -> set[str]:
        cookies = {"sessionid": new_session(user=user)}
        # uWSGI closes the connection after each response, without a header that says so.
        headers = {"Connection": "close"}
        with httpx.Client(cookies=cookies, headers=headers, timeout=120, trust_env=False) as browser:
            return {browser.get(f"{uwsgi}/whose").raise_for_status().json()["user"] for _ in range(75)}

    users = list("abcdefgh")
    with ThreadPoolExecutor(len(users)) as threads:
        pages = list(threads.map(browse, users))
    assert pages == [{user} for user in users]
    uses = set(re.findall(r"process (\d+) uses socket (\d+)", (tmp_path / "log").read_text()))
    assert len({process for process, _ in uses}) > 2
    assert len({connection for _, connection in uses}) == len(uses)


class Trap:
    """Creates a folder when it is unpickled."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def __reduce__(self) -> tuple[object, ...]:
        return os.mkdir, (str(self.folder),)


@pytest.mark.parametrize("exact", [False, True])
def test_a_value_that_the_application_has_not_signed_is_missing(exact: bool, tmp_path: Path) -> None:
    trap = pickle.dumps(Trap(tmp_path / "ran"))
    stored = db.bytes(f"forged-{exact}".lower())
    with only_cache(bucket=f"forged-{exact}".lower(), exact=exact):
        cache.set("k", "own")
        (key,) = stored.keys()
        for forged in (trap, trap + bytes(32), b"", b"{", b'{"n": "<script>"}', b'{"n": true}'):
            stored.put(key, forged)
            assert cache.get("k", "default") == "default"
            assert cache.get_many(["k"]) == {}
            assert not cache.has_key("k")
            for delta in (1, 0.5):
                with pytest.raises(ValueError, match="not found"):
                    cache.incr("k", delta)
            assert cache.add("k", "new")
            assert cache.get("k") == "new"
    assert not (tmp_path / "ran").exists()


def test_a_signature_holds_only_for_its_key() -> None:
    with only_cache(bucket="copied"):
        cache.set_many({"role:ada": "admin", "role:eve": "guest"})
        ada, eve = db.bytes("copied").list()
        db.bytes("copied").put(eve.key, ada.value)
        assert cache.get_many(["role:ada", "role:eve"]) == {"role:ada": "admin"}


def test_a_value_outlasts_a_new_secret_only_with_the_fallback() -> None:
    cache.set("rotated", "old")
    with override_settings(SECRET_KEY="new", SECRET_KEY_FALLBACKS=[settings.SECRET_KEY]):
        assert cache.get("rotated") == "old"
    with override_settings(SECRET_KEY="new"):
        assert cache.get_or_set("rotated", "new") == "new"
        assert cache.get("rotated") == "new"


def test_the_keys_of_unsigned_values_are_neither_read_nor_written() -> None:
    with only_cache(bucket="upgraded"):
        cache.clear()
        db.bytes("upgraded").put(":1:k", pickle.dumps("old"))
        assert cache.get("k") is None
        cache.set("k", "new")
        assert db.bytes("upgraded").get(":1:k").value == pickle.dumps("old")


def test_the_cache_engine_of_django_stores_no_session_id_in_a_key() -> None:
    with only_cache(bucket="engine"):
        session = cache_sessions.SessionStore()
        session["user"] = "ada"
        session.save()
        (key,) = db.bytes("engine").keys()
        assert session.session_key not in key
        assert cache_sessions.SessionStore(session.session_key)["user"] == "ada"


def test_a_session_stays_ended_although_a_concurrent_save_wins():
    with only_cache(session_bucket="ending"):
        key, stored = new_session(timedelta(days=90)), db.bytes("ending")
        (live,) = stored.list()
        assert key not in live.key
        SessionStore(key).flush()
        (marker,) = stored.list()
        assert marker.expires > live.expires
        # This is how a save arrives from a stalled node or another site.
        assert stored.put(live.key, live.value, context="none") and stored.get(live.key)
        assert SessionStore(key).get("user") is None
        assert list(stored.keys()) == [marker.key]


@pytest.mark.parametrize(
    ("faster", "user"), [("flush", None), ("cycle_key", "ada"), ("cycle_key flush", None)]
)
def test_a_new_key_does_not_undo_a_logout(faster, user):
    slower = SessionStore(new_session())
    assert slower["user"] == "ada"
    other = SessionStore(slower.session_key)
    for call in faster.split():
        getattr(other, call)()
    slower.cycle_key()
    assert SessionStore(slower.session_key).get("user") == user


def test_an_exact_cache_stays_exact_after_a_drop():
    with only_cache(bucket="dropped", exact=True):
        assert cache.add("lock", 1)
        subprocess.check_call(
            [os.environ["CLUSTER_BINARY"], "bucket", "drop", "dropped", "--yes", "--node", NODES]
        )
        cache.delete_many(["lock"])
        assert cache.add("lock", 1) and db.bytes("dropped").get("signed/:1:lock").revision


def test_a_bucket_with_foreign_keys_keeps_its_siblings():
    for item in ("tea", "milk"):
        db.text("foreign").put("cart", item, context="none")
    with only_cache(bucket="foreign"), pytest.raises(ImproperlyConfigured, match="it has keys"):
        cache.get("k")
    assert len(next(db.text("foreign").list()).siblings) == 2


def test_an_outage_or_a_cleared_cache_logs_nobody_out():
    key = new_session()
    cache.clear()
    for node in (1, 2):
        cluster("kill", node)
    try:
        with only_cache(timeout=1), pytest.raises(starling.Unavailable):
            SessionStore(key).load()
    finally:
        cluster("up")
    assert SessionStore(key)["user"] == "ada"


@pytest.mark.parametrize("alias", ["default", "exact"])
def test_incr_keeps_the_expiry_and_takes_any_number(alias):
    stored = db.bytes("django-cache" if alias == "default" else "django-cache-exact")
    for number in (1, 0.5, 2**63 - 1, 2**70):
        caches[alias].set("number", number, 600)
        expires = stored.get("signed/:1:number").expires
        assert caches[alias].incr("number") == caches[alias].get("number") == number + 1
        assert stored.get("signed/:1:number").expires == expires


@pytest.mark.filterwarnings("ignore:Cache key")
def test_long_keys_and_timeouts_work():
    values = {"k" * 3000 + end: end for end in "ab"}
    cache.set_many(values, 10**10)
    assert cache.get_many(values) == values
    assert SessionStore("s" * 3000).load() == {}


def test_a_cache_shows_no_siblings_after_its_bucket_has_lost_its_properties():
    with only_cache(bucket="reset"):
        cache.set("k", 1)
        db.request("DELETE", "/v1/buckets/reset")
        db.json("reset").put("signed/:1:k", {"n": 2}, context="none")
        assert cache.get("k") == 2


@pytest.mark.parametrize(
    ("location", "options", "advice"),
    [
        ("", {}, "LOCATION"),
        (NODES, {"EXACT": True}, "only: "),
        (NODES, {"bucket": "django-sessions"}, "differ"),
    ],
)
def test_wrong_settings_are_explained(location, options, advice):
    with pytest.raises(ImproperlyConfigured, match=advice):
        Cache(location, {"OPTIONS": options})


def test_without_the_right_admin_the_error_has_the_command(tmp_path, monkeypatch):
    def command(*words):
        return subprocess.check_output([os.environ["CLUSTER_BINARY"], *words], text=True)

    port = int(os.environ["CLUSTER_BASE_PORT"]) + 50
    monkeypatch.setenv("CLUSTER_DIR", str(tmp_path))
    monkeypatch.setenv("CLUSTER_BASE_PORT", str(port))
    cluster("up", 1, "--secure")
    try:
        node, ca = f"https://127.0.0.1:{port}", next(tmp_path.rglob("authority.pem"))
        for name, value in {
            "NODE": node,
            "CA": ca,
            "TOKEN_FILE": next(tmp_path.rglob("admin-token")),
        }.items():
            monkeypatch.setenv(f"STARLING_{name}", str(value))
        token = command("token", "create", "shop", "--rights", "read,write", "--buckets", "django-*")
        for exact in (False, True):
            limited = Cache(node, {"OPTIONS": {"ca": ca, "token": token, "exact": exact, "timeout": 60}})
            with pytest.raises(ImproperlyConfigured, match="has to run: starling") as error:
                limited.add("k", 1)
            command(*str(error.value).split("has to run: starling")[1].split())
            assert limited.add("k", 1)
    finally:
        cluster("down")


@pytest.mark.parametrize("exact", [False, True])
@pytest.mark.parametrize("mebibytes", [9, 40])
def test_too_large_a_value_deletes_its_key_and_is_logged(exact, mebibytes, caplog):
    large = bytes(mebibytes << 20)
    with only_cache(exact=exact):
        cache.set_many({"a": 1, "b": 1, "c": 1})
        cache.set("a", large)
        assert cache.set_many({"b": large, "c": 2}) == ["b"]
        assert cache.get_or_set("a", large) == large
        assert not cache.add("c", large)
        assert cache.get_many(["a", "b", "c"]) == {"c": 2}
    assert caplog.text.count("too large to be cached") >= 3


@pytest.fixture
def requests(monkeypatch):
    """The method of each request about a key."""
    sent, exchange = [], Driver._exchange

    def counted(driver, pool, outgoing):
        if outgoing and outgoing.target.startswith("/v1/kv/"):
            sent.append(outgoing.method)
        return exchange(driver, pool, outgoing)

    monkeypatch.setattr(Driver, "_exchange", counted)
    return sent


def test_incr_of_a_busy_key_is_one_request(requests):
    cache.set("busy", 0)
    with ThreadPoolExecutor(16) as threads:
        numbers = list(threads.map(lambda _: cache.incr("busy"), range(200)))
    assert sorted(numbers) == list(range(1, 201))
    assert requests == ["PUT"] + ["POST"] * 200


def test_an_edit_of_a_cache_by_mistake_stays_refused():
    cache.set("counter", 0)
    with pytest.raises(starling.Refused, match="document bucket"):
        db.json("django-cache").increment("signed/:1:counter", "/n")


def test_with_miss_if_down_an_outage_is_a_miss_but_no_logout(caplog):
    with only_cache(miss_if_down=True, timeout=20):
        key = new_session()
        cache.set("a", 1)
        for node in (1, 2, 3):
            cluster("kill", node)
        try:
            assert cache.get("a", "default") == "default"
            assert cache.get_many(["a"]) == {}
            assert cache.get_or_set("a", 2) == 2
            assert cache.set_many({"a": 3}) == ["a"]
            assert [cache.add("b", 1), cache.touch("a"), cache.delete("a")] == [False] * 3
            cache.set("a", 4)
            cache.delete_many(["a"])
            with pytest.raises(ValueError, match="not found"):
                cache.incr("a")
            assert caplog.text.count("count as misses") >= 1
            with only_cache(miss_if_down=True, timeout=1), pytest.raises(starling.Unavailable):
                SessionStore(key).load()
        finally:
            cluster("up")
        end = time.monotonic() + 60
        while cache.get("a") is None and time.monotonic() < end:
            time.sleep(0.1)
        assert cache.get("a") == 1


def test_with_miss_if_down_only_reads_give_up_early(monkeypatch):
    told, exchange = {}, Driver._exchange

    def noted(driver, pool, outgoing):
        if outgoing and outgoing.target.startswith("/v1/kv/"):
            told.setdefault(outgoing.method, int(re.search(r"timeout=(\d+)ms", outgoing.target)[1]))
        return exchange(driver, pool, outgoing)

    monkeypatch.setattr(Driver, "_exchange", noted)
    quick = Cache(NODES, {"OPTIONS": {"miss_if_down": True}})
    while len(told) < 4:
        quick.set("a", 1)
        quick.get("a")
        with contextlib.suppress(ValueError):
            quick.incr("a")
        quick.delete("a")
    # Nodes need about half a second to notice a stalled replica.
    assert told.pop("GET") < 1000 < min(told.values())
