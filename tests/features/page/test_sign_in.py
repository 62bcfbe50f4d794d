"""Users sign in with a password or a key; sessions follow the configuration; forged requests are refused."""

import asyncio
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from support.page_bus import PageBus, open_page_bus
from support.users import PASSWORD, SECTIONS, USERS, bearer, key_of, sign_in, user_section
from support.waiting import until

from esb.admin.access.logins import Login, LoginCheck
from esb.admin.access.providers import Accounts
from esb.admin.access.sessions import MAX_SESSIONS_PER_USER, SESSION_S, Sessions
from esb.clock import VirtualClock
from esb.config.credentials import PasswordHash, ScryptCost, hash_password
from esb.config.specs.access import UserSpec
from esb.errors import Busy

CONFIG = """
esb = 2
[bus]
reload = "watch"
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
to = ["erp"]
"""
PAUSE = {"scope": "target", "name": "erp", "reason": "upgrade", "actor": "somebody else"}
HTML = {"Accept": "text/html"}


@pytest.fixture
async def bus(tmp_path: Path) -> AsyncIterator[PageBus]:
    async with open_page_bus(tmp_path, CONFIG + USERS) as opened:
        yield opened


async def test_a_password_or_a_key_opens_a_session_until_it_is_ended(bus: PageBus) -> None:
    for form in ({"user": " Otto ", "key": PASSWORD}, {"key": f"{key_of('otto')}\n"}):
        headers = {"X-Forwarded-Proto": "https"}
        response = await bus.client.post("/login", data=form, headers=headers, allow_redirects=False)
        cookie, *flags = response.headers["Set-Cookie"].split("; ")
        assert {"HttpOnly", "SameSite=Lax", "Secure"} <= set(flags)
        assert (await bus.client.get("/status", headers={"Cookie": cookie})).status == 200
    token = await sign_in(bus.client, "", "otto")
    (cookie,) = (f"{item.key}={item.value}" for item in bus.client.session.cookie_jar)
    await bus.client.post("/logout", data={"csrf": token})
    assert (await bus.client.get("/status", headers={"Cookie": cookie})).status == 401


async def test_the_form_returns_to_the_page_that_was_asked_for_and_never_to_another_site(bus: PageBus) -> None:
    response = await bus.client.get("/ui/messages?q=4711", headers=HTML)
    assert response.status == 401
    assert 'name="next" value="/ui/messages?q=4711"' in await response.text()
    for asked, opened in {"/ui/messages?q=4711": "/ui/messages?q=4711", "//example.org": "/", "/ui/\r\nX": "/"}.items():
        response = await bus.client.post("/login", data={"key": key_of("vera"), "next": asked}, allow_redirects=False)
        assert response.headers["Location"] == opened


@pytest.mark.slow
async def test_a_refused_login_is_counted_and_logged_without_what_was_typed(
    bus: PageBus, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.admin.access.logins.REFUSAL_DELAY_S", 0.0)
    forms = [
        b"key=mistyped\xff", {"user": "otto", "key": "mistyped"}, {"user": "mistyped", "key": PASSWORD},
        {"user": "ada", "key": key_of("otto")}, {"key": ""}, {"key": PASSWORD},
    ]  # fmt: skip
    for form in forms:
        assert (await bus.client.post("/login", data=form)).status == 401
    assert (await bus.client.get("/status", headers={"Authorization": f"Bearer {PASSWORD}"})).status == 401
    assert (await bus.client.post("/login", data={"key": "x" * 20_000})).status == 413
    other_site = {"Sec-Fetch-Site": "cross-site"}
    assert (await bus.client.post("/login", data={"key": key_of("ada")}, headers=other_site)).status == 401
    assert (await bus.client.get("/status")).status == 401
    assert "admin login from 127.0.0.1 refused as otto" in caplog.text
    assert "mistyped" not in caplog.text
    assert "esb_failed_logins_total 7.0" in await (await bus.client.get("/metrics", headers=bearer("vera"))).text()


async def test_a_session_acts_only_with_its_token_and_under_its_own_name(bus: PageBus) -> None:
    earlier, token = await sign_in(bus.client, "", "otto"), await sign_in(bus.client, "", "otto")
    right = {"X-CSRF-Token": token}
    for headers in ({}, {"X-CSRF-Token": earlier}, {**right, "Sec-Fetch-Site": "same-site"}):
        assert (await bus.client.post("/pause", json=PAUSE, headers=headers)).status == 403
    assert (await bus.client.post("/logout", data={"csrf": "ü"})).status == 403
    assert (await bus.client.post("/pause", json=PAUSE, headers=right)).status == 200
    actions = (await (await bus.client.get("/actions")).json())["actions"]
    assert [item["actor"] for item in actions if item["why"] == "upgrade"] == ["otto"]


async def test_another_site_may_link_to_a_page_and_load_nothing(bus: PageBus) -> None:
    await sign_in(bus.client, "", "ada")
    for path, kind, status in (("/", "document", 200), ("/", "image", 403), ("/status", "document", 403)):
        headers = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": kind}
        assert (await bus.client.get(path, headers=headers)).status == status


@pytest.mark.slow
async def test_a_reload_changes_rights_and_ends_the_sessions_of_changed_users(bus: PageBus, tmp_path: Path) -> None:
    async def reload(otto: str) -> None:
        (tmp_path / "routes.toml").write_text(CONFIG + SECTIONS["ada"] + otto)
        bus.client.session.cookie_jar.clear()
        response = await bus.client.post("/reload", json={}, headers=bearer("ada"))
        assert response.status == 200, await response.text()

    async def open_session() -> dict[str, str]:
        token = await sign_in(bus.client, "", "otto")
        (cookie,) = bus.client.session.cookie_jar
        return {"Cookie": f"{cookie.key}={cookie.value}", "X-CSRF-Token": token}

    session = await open_session()
    await reload(SECTIONS["otto"].replace("operator", "viewer"))
    assert (await bus.client.get("/status", headers=session)).status == 200
    assert (await bus.client.post("/pause", json=PAUSE, headers=session)).status == 403
    await reload(user_section("otto", "operator"))  # a new hash of the password
    assert (await bus.client.get("/status", headers=session)).status == 401
    session = await open_session()
    await reload("")
    assert (await bus.client.get("/status", headers=session)).status == 401
    assert (await bus.client.get("/status", headers=bearer("otto"))).status == 401


async def test_wrong_keys_slow_down_their_address_only() -> None:
    clock, refusals = VirtualClock(1000.0), []
    logins = LoginCheck("right", Accounts, clock, lambda: refusals.append(1))
    tries = [asyncio.create_task(logins.check(key, "a")) for key in ("no", "right", *["no"] * 9)]
    await asyncio.sleep(0)
    assert not any(task.done() for task in tries)
    with pytest.raises(Busy):
        await logins.check("right", "a")
    assert await logins.check("right", "b")
    clock.advance(5)
    assert list(map(bool, await asyncio.gather(*tries))) == [False, True, *[False] * 9]
    assert await logins.check("right", "a")
    assert len(refusals) == 11


async def test_passwords_are_hashed_off_the_event_loop_and_few_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    release, threads = threading.Event(), []

    def matches(self: PasswordHash, password: str) -> bool:
        threads.append(threading.current_thread())
        return not release.wait(60)

    monkeypatch.setattr(PasswordHash, "matches", matches)
    users = {"ann": UserSpec(password_hash=hash_password(PASSWORD, ScryptCost(16, 1, 1)))}
    logins = LoginCheck(None, lambda: Accounts(users), VirtualClock(1000.0), lambda: None)
    tries = [asyncio.create_task(logins.check("guess", "a", "ann")) for _ in range(10)]
    await until(lambda: threads)
    with pytest.raises(Busy):
        await logins.check("guess", "a", "ann")
    assert len(threads) == 1
    assert threads[0] is not threading.current_thread()
    for task in tries:
        task.cancel()
    release.set()
    await asyncio.gather(*tries, return_exceptions=True)


def test_a_session_ends_by_itself_and_a_user_displaces_only_own_sessions() -> None:
    clock = VirtualClock(1000.0)
    sessions = Sessions(clock)
    other = sessions.begin(Login("ann", ""))
    first, *later = (sessions.begin(Login("bob", "")) for _ in range(MAX_SESSIONS_PER_USER + 1))
    assert sessions.find(first) is None
    assert all(map(sessions.find, [other, *later]))
    clock.advance(SESSION_S)
    assert sessions.find(other) is None
