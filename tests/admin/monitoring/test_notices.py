"""The first doubt that comes too late to hold its message makes a notice."""

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats.json import JsonCodec
from msgspec import Struct
from support.late_doubts import late_doubts  # noqa: F401

from esb import Component, Context, Message, hook, note_guess
from esb.admin.api.merge_responses import merge_responses
from esb.admin.api.merge_rules import MemberResponse
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.monitoring.health import read_readiness
from esb.admin.monitoring.notice_entries import MAX_SHOWN_NOTICES
from esb.admin.monitoring.status import read_status
from esb.cli.monitoring.status_problems import list_information, list_problems
from esb.config.loader import load
from esb.dry_run.explain import example_message, explain
from esb.dry_run.replan import Replanner
from esb.features.page.problems import list_problems as list_page_problems
from esb.message.guesses import MAX_NOTES, Guess
from esb.plugin.registry import load_plugins
from esb.testing.config_tests import run_tests
from esb.testing.harness import Harness, open_harness, write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { guesses = "body.a / body.b" }]
to = ["erp"]
"""
WAIVER = '[[waive]]\ncode = "W481"\nat = "{at}"\ndoubt = "other"\nreason = "meant"\nuntil = {until}\n'
ODD, USUAL = '{"odd": "a value of the sender"}', "{}"


class GuessesOptions(Struct, frozen=True):
    text: str


class Guesses:
    """A step that makes a guess for each message with the field `odd`. `swap` names a text that no file has."""

    def __init__(self, text: str) -> None:
        self._text = text

    def apply(self, message: Message) -> Sequence[Message]:
        if "odd" in message.body:
            place = self._text.swapcase() if "swap" in message.body else self._text
            note_guess("a unit is missing", "write unit", place, is_notice=True)
        return [message]


class Plugin:
    @hook
    def esb_steps(self) -> list[Component[Any]]:
        def open(options: GuessesOptions, context: Context) -> AbstractAsyncContextManager[Guesses]:
            return nullcontext(Guesses(options.text))

        example = '{ guesses = "x" }'
        return [
            Component(
                kind="step", name="guesses", about="Guesses", options=GuessesOptions, main="text", open=open,
                example=example,
            )
        ]  # fmt: skip


@asynccontextmanager
async def running(text: str = CONFIG) -> AsyncIterator[Harness]:
    async with open_harness(text, plugins=[Plugin()], sources=True) as bus:
        yield bus


async def status_of(bus: Harness) -> Any:
    await bus.settled()
    return await read_status(create_control_bus(bus.bus), {})


async def reasons(bus: Harness) -> list[str]:
    return [item["reason"] for item in (await status_of(bus))["problems"] if item["component"].startswith("guess")]


def add_notice(bus: Harness, text: str) -> None:
    bus.bus.notices.add(Guess(f"{text} is unclear", "write unit", text, is_notice=True))


async def test_the_first_such_message_makes_one_problem_and_one_line_in_the_log(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async with running() as bus:
        await bus.send("orders", USUAL)
        assert await reasons(bus) == []
        _, first, _ = await asyncio.gather(*(bus.send("orders", body) for body in (USUAL, ODD, ODD)))
        status = await status_of(bus)
        [line] = list_problems(status)
        assert line.startswith(f"! Message {first.id} of route orders needed a guess: ")
        assert "routes.toml:8 W481 body.a / body.b: a unit is missing" in line
        assert "write unit" in line and '[[waive]] at = "route.orders.do.1.guesses"' in line
        assert "sender" not in line
        [logged] = [item.getMessage() for item in caplog.records if item.levelno >= logging.WARNING]
        assert line.startswith(f"! {logged}")
        [shown] = list_page_problems(status, {})
        assert (shown.severity, shown.command) == ("attention", f"esb explain {first.id}")
        assert [route["name"] for route in shown.routes] == ["orders"]
        assert (await read_readiness(create_control_bus(bus.bus), {}))["state"] == "ready"
        assert len(bus.targets["erp"].bodies) == 4


async def test_a_note_from_another_thread_arrives() -> None:
    async with running() as bus:
        await asyncio.to_thread(add_notice, bus, "body.a")
        [line] = list_problems(await status_of(bus))
        assert line.startswith("! A message needed a guess: routes.toml:8 W481 body.a: ")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "place"),
    [("target.erp", "target.erp"), ("log()", "route.orders.do.2.log"), ("other", "route.orders.do.1")],
)
async def test_a_note_is_found_by_its_section_its_function_or_its_step(text: str, place: str) -> None:
    config = CONFIG.replace('"body.a / body.b" }', f'"{text.upper()}" }}, {{ log = "log(1)" }}')
    async with running(config) as bus:
        await bus.send("orders", '{"odd": 1, "swap": 1}')
        [reason] = await reasons(bus)
        assert f'at = "{place}"' in reason


@pytest.mark.slow
async def test_the_problems_of_several_workers_become_one() -> None:
    responses = []
    for number in (1, 2):
        async with running() as bus:
            await bus.send("orders", ODD)
            responses.append(MemberResponse(f"worker {number}", 200, await status_of(bus)))
    assert len(list_problems(merge_responses(find_endpoint("GET", "/status"), responses)[1])) == 1


@pytest.mark.slow
async def test_the_number_of_problems_is_bounded() -> None:
    async with running() as bus:
        for number in range(MAX_NOTES + 5):
            add_notice(bus, f"text {number}")
        status = await status_of(bus)
        assert len(status["problems"]) == MAX_SHOWN_NOTICES
        assert len(bus.bus.notices.list_open()) == MAX_NOTES
        assert len({item.id for item in list_page_problems(status, {})}) == MAX_SHOWN_NOTICES


async def test_the_status_says_when_it_has_more_notices_than_it_shows() -> None:
    async with running() as bus:
        for number in range(MAX_SHOWN_NOTICES):
            add_notice(bus, f"text {number}")
        assert "more notices" not in str(await status_of(bus))
        for text in ("one more", "and another"):
            add_notice(bus, text)
        status = await status_of(bus)
        [line] = [line for line in list_information(status, is_unfolded=True) if "more notices" in line]
        assert "(at least 2 more)" in line
        assert line in list_information(status, is_unfolded=False)
        assert len(status["problems"]) == MAX_SHOWN_NOTICES


async def test_a_reload_neither_repeats_a_problem_nor_stops_new_ones() -> None:
    other = CONFIG[CONFIG.index("[route") :].replace("orders", "returns").replace("body.a / body.b", "body.c")
    async with running() as bus:
        await bus.send("orders", ODD)
        await bus.settled()
        await bus.apply_config(CONFIG + other)
        await bus.send("orders", ODD)
        await bus.send("returns", ODD)
        assert [reason.split()[0] for reason in await reasons(bus)] == ["routes.toml:8", "routes.toml:12"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("at", "until", "count"),
    [("route.orders", "2999-01-01", 0), ("route.orders", "1999-01-01", 1), ("route.o", "2999-01-01", 1)],
)
async def test_a_waiver_accepts_the_guess_until_its_day(at: str, until: str, count: int) -> None:
    async with running() as bus:
        await bus.send("orders", ODD)
        await bus.settled()
        await bus.apply_config(CONFIG + WAIVER.format(at=at, until=until))
        assert len(await reasons(bus)) == count


async def test_a_waiver_of_one_route_does_not_hide_the_same_line_in_another() -> None:
    other = CONFIG[CONFIG.index("[route") :].replace("orders", "returns")
    async with running(CONFIG + other + WAIVER.format(at="route.orders", until="2999-01-01")) as bus:
        await bus.send("orders", ODD)
        await bus.send("returns", ODD)
        assert [reason.split()[0] for reason in await reasons(bus)] == ["routes.toml:12"]


@pytest.mark.slow
async def test_each_test_names_the_guesses_of_its_own_message(tmp_path: Path) -> None:
    tests = "".join(
        f'[[test]]\nname = "t{at}"\nroute = "orders"\ngiven = {{ text = \'{body}\' }}\nexpect = {{ reply = 202 }}\n'
        for at, body in enumerate((ODD, USUAL, ODD))
    )
    registry = load_plugins(extra=[Plugin()])
    results = await run_tests(load(write_config(tmp_path, CONFIG + tests, {}), registry), registry)
    assert [(item.passed, len(item.notes)) for item in results] == [(True, 1), (True, 0), (True, 1)]
    assert results[0].notes[0].startswith("routes.toml:8 W481 ")


GUESSING = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[map.m]
other = 'body.b'
at = 'timestamp(body.a)'
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { map = "m" }, { write = "json" }]
to = ["erp"]
"""
DATE = '{"a": 2026011510, "b": 1}'


def open_lines(bus: Harness) -> list[tuple[str, int]]:
    return [(problem.code, problem.line) for _, problem in bus.bus.notices.list_open()]


@pytest.mark.parametrize(
    ("before", "after", "lines", "lines_then"),
    [
        ("[map.m]", "# more\n[map.m]", [9], [9]),
        ("timestamp(", "fromMillis(", [], []),
        ("'body.b'", "'body.b + 1'", [], [8]),
        (
            'to = ["erp"]',
            'to = ["erp"]\n' + WAIVER.format(at="map.m", until="2999-01-01").replace("other", "date-as-seconds"),
            [],
            [],
        ),
    ],
)
async def test_the_notice_of_a_guess_ends_with_its_remedy_or_a_waiver(
    before: str, after: str, lines: list[int], lines_then: list[int]
) -> None:
    async with running(GUESSING) as bus:
        await bus.send("orders", DATE)
        await bus.settled()
        await bus.apply_config(GUESSING.replace(before, after))
        assert [line for _, line in open_lines(bus)] == lines
        await bus.send("orders", DATE)
        await bus.settled()
        assert [line for _, line in open_lines(bus)] == lines_then


async def test_explain_lists_the_line_of_a_notice_and_makes_none() -> None:
    async with running(GUESSING) as bus:
        live = Replanner(bus.bus.config, bus.bus.planners.all(), bus.bus.services.codec, bus.bus.watchdog)
        explained = await explain(live, example_message("orders", DATE.encode(), {}, 0.0))
        assert "routes.toml:8 timestamp(body.a)" in [line.name for line in explained.lines if line.kind == "guess"]
        await bus.settled()
        assert open_lines(bus) == []


@pytest.mark.parametrize(
    ("owner", "method", "place"),
    [
        (JsonCodec, "decode", "route.orders.do.0"),
        (Guesses, "apply", "route.orders.do.1"),
    ],
)
async def test_a_codec_and_a_step_make_a_notice_at_their_own_line(
    owner: type, method: str, place: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    original = getattr(owner, method)

    def guessing(*arguments: Any) -> Any:
        note_guess("a unit is missing", "write unit", is_notice=True)
        return original(*arguments)

    monkeypatch.setattr(owner, method, guessing)
    async with running() as bus:
        await asyncio.gather(bus.send("orders", USUAL), bus.send("orders", USUAL))
        await bus.settled()
        assert [(problem.code, problem.place) for _, problem in bus.bus.notices.list_open()] == [("W481", place)]
        assert len((await status_of(bus))["problems"]) == 1
