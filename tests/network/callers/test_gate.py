"""Refused logins are logged, counted and slowed down; valid keys and tokens never wait."""

import asyncio
from base64 import b64encode
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from support.skipping_clock import SkippingClock

from esb import Busy, Caller, Credentials, EsbError, NoCredentials, ScopeMissing, TooManyRefusals, Unauthorized
from esb.auth.auths import new_key, open_auth
from esb.config.specs.access import AuthSpec, CallerCheck
from esb.errors import SecretMissing
from esb.network.callers import plugin_check
from esb.network.callers.directory import MAX_LOGINS
from esb.network.callers.gate import LOG_PERIOD_S, MAX_LOG_LINES, Gate
from esb.network.callers.provider import WrongLogin


def basic(login: str, encoding: str = "utf-8") -> str:
    return f"Basic {b64encode(login.encode(encoding)).decode()}"


class Door:
    """A gate with a login for keys and one for passwords."""

    def __init__(self, folder: Path) -> None:
        self.clock = SkippingClock()
        self.gate = Gate(self.clock)
        self.key, line = new_key("acme")
        (folder / "keys").write_text(line)
        self.secrets = {"secret:acme": "größe:7", "secret:shop": "other", "secret:empty": ""}
        users = CallerCheck(callers={name: f"secret:{name}" for name in ("acme", "shop", "empty", "lost")})
        self.keys = open_auth(AuthSpec(name="k", place=(), kind="api-key", value="file:keys"), self, folder=folder)
        self.users = open_auth(AuthSpec(name="u", place=(), kind="users", check=users), self)

    def secret(self, reference: str, /) -> str:
        if reference not in self.secrets:
            raise SecretMissing(f"{reference} is not set")
        return self.secrets[reference]

    async def knock(self, header: str, address: str = "10.0.0.1", *, is_tentative: bool = False, **more: Any) -> Any:
        """The id of the caller, or the class of the refusal."""
        auth = more.get("auth") or (self.users if header.startswith("Basic") else self.keys)
        credentials = Credentials(headers={"authorization": header} if header else {}, address=address)
        try:
            return (await self.gate.admit("route.orders", auth, credentials, more.get("scopes", ()), is_tentative)).id
        except EsbError as error:
            return type(error)


@pytest.fixture
def door(tmp_path: Path) -> Door:
    return Door(tmp_path)


async def test_three_wrong_keys_are_logged_counted_and_slowed_down(
    door: Door, caplog: pytest.LogCaptureFixture
) -> None:
    wrong = door.key[:-4] + "AAAA"
    assert [await door.knock(f"Bearer {wrong}") for _ in range(3)] == [Unauthorized] * 3
    assert caplog.messages == ["route orders: login from 10.0.0.1 refused: A312 this key is not known"] * 3
    assert (door.gate.refusals, door.clock.sleeps) == ({"orders": 3}, [0.5, 1.0, 1.5])


async def test_guessing_ends_in_quick_refusals_and_stops_no_valid_key(door: Door) -> None:
    assert [await door.knock("Bearer wrong") for _ in range(11)] == [*[Unauthorized] * 10, TooManyRefusals]
    door.clock.sleeps.clear()
    assert await door.knock(f"Bearer {door.key}") == door.key.partition(".")[0]
    assert await door.knock("Bearer wrong", "10.0.0.2") == Unauthorized
    door.clock.advance(5)
    assert await door.knock("Bearer wrong") == Unauthorized
    assert door.clock.sleeps == [0.5, 0.5]


@pytest.mark.parametrize("is_tentative", [False, True])
async def test_a_guessed_password_is_answered_no_sooner_than_a_wrong_one(door: Door, is_tentative: bool) -> None:
    for number in range(10):
        await door.knock(basic(f"acme:guess {number}"), is_tentative=is_tentative)
    assert await door.knock(basic("acme:größe:7"), is_tentative=is_tentative) == TooManyRefusals
    assert await door.knock(basic("shop:other")) == "shop"
    assert await door.knock(basic("acme:größe:7"), "10.0.0.2") == "acme"
    door.clock.advance(3)
    assert await door.knock(basic("acme:größe:7")) == "acme"
    assert door.clock.sleeps[-1] == 2.0


async def test_changing_the_user_does_not_escape_the_delay_of_the_address(door: Door) -> None:
    found = [await door.knock(basic(f"user {number}:guess")) for number in range(11)]
    assert found == [*[Unauthorized] * 10, TooManyRefusals]
    assert await door.knock(basic("shop:other")) == "shop"


async def test_a_password_may_have_a_colon_and_come_in_latin_1_or_decomposed(door: Door) -> None:
    for header in (basic("acme:größe:7", "latin-1"), basic("acme:gro\u0308ße:7"), basic("shop:other").rstrip("=")):
        assert await door.knock(header) in ("acme", "shop"), header
    assert await door.knock(basic("shop:other").replace("Basic", "basic"), auth=door.users) == "shop"


async def test_no_user_logs_in_with_an_empty_or_unreadable_password(
    door: Door, caplog: pytest.LogCaptureFixture
) -> None:
    assert [await door.knock(basic(login)) for login in ("empty:", "my password:", ":")] == [Unauthorized] * 3
    assert [await door.knock(header) for header in ("Basic A", "Basic ä", basic("acme"))] == [NoCredentials] * 3
    assert issubclass(await door.knock(basic("lost:")), Busy)
    assert "my password" not in caplog.text and "the password of lost cannot be read" in caplog.text


async def test_a_missing_login_counts_without_delay_but_not_the_first_request_of_basic(door: Door) -> None:
    assert await door.knock("", auth=door.users) == NoCredentials
    assert not door.gate.refusals
    assert await door.knock("") == NoCredentials
    assert await door.knock(f"Bearer {door.key}", scopes=["orders.write"]) == ScopeMissing
    assert (door.gate.refusals, door.clock.sleeps) == ({"orders": 2}, [])


async def test_a_flood_of_refusals_is_counted_but_does_not_fill_the_log(
    door: Door, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(100):
        await door.knock("")
    assert (len(caplog.messages), door.gate.refusals["orders"]) == (MAX_LOG_LINES, 100)
    assert caplog.messages[-1].endswith("are only counted")
    door.clock.advance(LOG_PERIOD_S)
    await door.knock("")
    assert len(caplog.messages) == MAX_LOG_LINES + 1


async def test_a_source_that_can_only_check_keys_admits_nobody_of_another_kind(door: Door) -> None:
    with pytest.raises(Unauthorized, match="can only check API keys"):
        door.users.caller({"authorization": basic("shop:other")})


@pytest.mark.parametrize("result", [None, "acme", Caller(""), Caller("a", claims={"b": object()}), KeyError, "hangs"])
async def test_a_plugin_that_fails_admits_nobody(
    door: Door, result: Any, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def check(credentials: Credentials, options: Any) -> Any:
        if result is KeyError:
            raise KeyError(credentials.bearer)
        return await asyncio.Event().wait() if result == "hangs" else result

    monkeypatch.setattr(plugin_check, "TIMEOUT_S", 0.01)
    spec = AuthSpec(name="p", place=(), kind="plugin", value="badge")
    for offered in ({"badge": check}, {}):
        assert issubclass(await door.knock("Bearer s3cret", auth=open_auth(spec, door, authenticators=offered)), Busy)
    assert caplog.text.count('the authenticator "badge" cannot be used') == 2 and "s3cret" not in caplog.text


class CountingDirectory:
    """Takes each name with the password "right" for ann's, and counts the wrong passwords."""

    asks_directory = True
    wrong = 0

    async def authenticate(self, credentials: Credentials) -> Caller:
        await asyncio.sleep(0)
        if credentials.basic[1] != "right":
            self.wrong += 1
            raise WrongLogin("the account is locked")
        return Caller("ann")


async def test_a_password_that_gets_429_is_not_tried_at_a_directory_in_any_spelling(door: Door, caplog: Any) -> None:
    directory = CountingDirectory()
    found = await asyncio.gather(*(door.knock(basic("ann:right"), auth=directory) for _ in range(30)))
    assert (found, door.clock.sleeps) == (["ann"] * 30, [])
    found = await asyncio.gather(*(door.knock(basic("ann:wrong"), auth=directory) for _ in range(30)))
    assert (found.count(WrongLogin), found.count(TooManyRefusals)) == (directory.wrong, 30 - directory.wrong)
    assert directory.wrong < 10 + MAX_LOGINS and "the account is locked" in caplog.text
    for name in ("ANN", "x\\ann", " ann ", "ann@example.org", "\uff41nn", "änn"):
        assert await door.knock(basic(f"{name}:right"), auth=directory) == TooManyRefusals, name


async def test_another_name_of_the_same_account_waits_too(door: Door) -> None:
    directory = CountingDirectory()
    await door.knock(basic("ann:wrong"), auth=directory)
    assert (await door.knock(basic("a.miller:right"), auth=directory), door.clock.sleeps) == ("ann", [0.5, 0.5])


async def test_an_address_that_tries_many_names_at_a_directory_goes_on_only_with_its_proven_users(door: Door) -> None:
    directory = CountingDirectory()
    await door.knock(basic("ann:right"), auth=directory)
    found = [await door.knock(basic(f"user{number}:wrong"), auth=directory) for number in range(20)]
    assert (found, directory.wrong) == ([WrongLogin] * 10 + [TooManyRefusals] * 10, 10)
    assert [await door.knock(basic(f"{name}:right"), auth=directory) for name in ("ann", "bob")] == [
        "ann",
        TooManyRefusals,
    ]
    assert await door.knock(basic("bob:right"), "10.0.0.2", auth=directory) == "ann"


async def test_a_wrong_password_is_the_partners_only_from_the_public_address_of_its_last_login(door: Door) -> None:
    async def log_in(password: str, forwarded_for: str) -> None:
        headers = {"authorization": basic(f"shop:{password}"), "x-forwarded-for": forwarded_for}
        with suppress(Unauthorized):
            await door.gate.admit("route.shop", door.users, Credentials(headers=headers, address="10.0.0.1"), (), False)

    await log_in("other", "10.0.0.2")
    await log_in("wrong", "10.0.0.2")
    await log_in("other", "93.184.216.34")
    await log_in("wrong", "93.184.216.34, 93.184.216.35")
    assert door.gate.partner_refusals == {}
    await log_in("wrong", "93.184.216.34")
    assert door.gate.partner_refusals["route.shop"].code == "A312"
