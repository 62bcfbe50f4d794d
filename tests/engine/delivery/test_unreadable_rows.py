"""One message cannot stop a target: the headers of plugins become texts, and a damaged row is held alone."""

from contextlib import nullcontext
from datetime import date
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import Struct
from support.encryption import encrypting

from esb import Component, Incoming, Reply, hook
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import discard_held, list_held, release_held, show_held
from esb.config.loader import load
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.rows import pack
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins
from esb.plugin.remote_steps import Answer
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

ENRICH = '{ enrich = "crm", with = "{body.id}", into = "body.crm" }'
SPLIT = '{ split = "body.lines" }'
GATHER = '{ gather = "{body.id}", until = { count = "1", max_age = "1h" } }'


def config_text(step: str = "", target: str = "", to: str = "erp") -> str:
    return f"""
esb = 2
[bus]
[defaults]
owner = "tests@example.org"
[target.crm]
memory = "crm"
[target.erp]
memory = "erp"
{target}
[route.r]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {step}]
to = ["{to}"]
""" + ('[route.s]\nfrom = { topic = "news" }\nto = ["erp"]' if to != "erp" else "")


async def change_row(bus: Harness, cell: str, value: str, row: int = 1) -> None:
    """Gives a cell of one message this value, whenever its row is inserted."""
    table, column = cell.split(".")
    key = "id" if table in ("message", "body") else "message"
    change = f"UPDATE {table} SET {column} = {value} WHERE {key} = {row}"
    trigger = f"CREATE TEMP TRIGGER damage AFTER INSERT ON {table} WHEN new.{key} = {row} BEGIN {change}; END"
    await bus.bus.store.write(lambda transaction: transaction.db.execute(trigger).close())


async def send_two_in_an_outage(bus: Harness) -> None:
    bus.targets["crm"].answer(*[Reply(body=b"{}")] * 4)
    bus.targets["erp"].answer("503 for 0.5s")
    for number in (1, 2):
        await bus.send("r", f'{{"id": {number}, "lines": [{{"id": {number}}}]}}', headers={"shop": "north"})
    await bus.advance(5)


@pytest.mark.parametrize("kind", [Incoming, Reply, Answer])
def test_the_headers_and_the_media_type_of_a_source_or_a_response_become_texts(kind: Any) -> None:
    given = {
        "a": 2,
        "b": True,
        "c": Decimal("1.50"),
        "d": date(2026, 3, 1),
        "e": b"a\xff",
        "f": [1],
        "g": None,
        7: "\udcff",
    }
    made = kind(body=b"", headers=given, media_type=None)
    texts = {"a": "2", "b": "true", "c": "1.50", "d": "2026-03-01", "e": "a\\xff", "f": "[1]", "7": "\\udcff"}
    assert (made.headers, made.media_type) == (texts, "")


@pytest.mark.slow
@pytest.mark.parametrize(
    "result",
    ['m.with_header("N", 2)', 'm.with_(headers={"N": 2}, media_type=b"text/plain")', "m.headers.update(n=2) or m"],
)
async def test_a_number_that_a_step_puts_into_a_header_is_a_text_in_each_attempt(result: str, tmp_path: Path) -> None:
    text = config_text('{ python = "mark:mark" }').replace("[bus]", '[bus]\nplugins = "own"')
    file = write_config(tmp_path, text, {"own/mark.py": f"def mark(m):\n    return {result}\n"})
    registry = load_plugins(tmp_path / "own")
    async with open_config_harness(load(file, registry), registry, tmp_path) as bus:
        await send_two_in_an_outage(bus)
        assert [(item.headers["n"], type(item.media)) for item in bus.targets["erp"].received] == [("2", str)] * 4


class OddOptions(Struct, frozen=True, forbid_unknown_fields=True):
    format: str = "odd"


class OddCodec:
    @hook
    def esb_codecs(self) -> list[Component[Any]]:
        codec = nullcontext(SimpleNamespace(media_type=("text/odd",), decode=bytes, encode=bytes))
        return [
            Component(
                kind="codec",
                name="odd",
                about="Odd.",
                example='do = [{ write = "odd" }]',
                options=OddOptions,
                main="format",
                open=lambda *_: codec,
            )
        ]


@pytest.mark.slow
async def test_a_codec_whose_media_type_is_no_text_is_refused_at_the_start() -> None:
    with pytest.raises(ConfigError, match="its media_type is"):
        async with open_harness(config_text('{ write = "odd" }'), plugins=[OddCodec()]):
            pass


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "cell", "value"),
    [
        ("", "delivery.params", [{}, {"n": 2}, b"text/plain", 0]),
        ("", "message.headers", {"n": 2}),
        (SPLIT, "message.headers", {"n": 2}),
        (SPLIT, "message.source", {1: 2}),
        (ENRICH, "answer.data", {"status": 200, "body": b"{}", "media_type": b"application/json", "headers": {"n": 2}}),
    ],
)
async def test_a_row_in_which_an_earlier_release_has_stored_a_number_is_delivered(
    step: str, cell: str, value: Any
) -> None:
    async with open_harness(config_text(step)) as bus:
        await change_row(bus, cell, f"x'{pack(value).hex()}'")
        await send_two_in_an_outage(bus)
        assert len(bus.targets["erp"].taken) == 2


DAMAGE = {
    "values": (config_text(), "delivery.params"),
    "headers": (config_text(), "message.headers"),
    "batch": (config_text(target='batch = { count = 2, wait = "100ms" }'), "message.headers"),
    "split": (config_text(SPLIT), "message.source"),
    "gather": (config_text(GATHER), "message.headers"),
    "decisions": (config_text(GATHER), "message.trace"),
    "decisions of a request": (config_text(ENRICH), "message.trace"),
    "request": (config_text(ENRICH), "message.headers"),
    "response": (config_text(ENRICH), "answer.data"),
    "event": (config_text(to="topic:news"), "message.headers"),
    "encrypted headers": (config_text(), "message.headers"),
    "encrypted values": (config_text('{ set = { "header.n" = "\'2\'" } }'), "delivery.params"),
    "encrypted body": (config_text(), "body.data"),
    "encrypted split": (config_text(SPLIT), "message.headers"),
    "encrypted split body": (config_text(SPLIT), "body.data"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", DAMAGE)
@pytest.mark.soak(ci_step=3)
async def test_a_damaged_row_is_held_alone_and_can_be_listed_shown_and_discarded(name: str, tmp_path: Path) -> None:
    text, cell = DAMAGE[name]
    async with open_harness(encrypting(text, tmp_path) if "encrypted" in name else text, folder=tmp_path) as bus:
        await change_row(bus, cell, f"CAST(coalesce({cell}, '') || x'c1' AS BLOB)", 2 if name == "event" else 1)
        await send_two_in_an_outage(bus)
        control, request = create_control_bus(bus.bus), {"kind": "held", "all": True}
        assert len((await list_held(control, request))["groups"]) == 1
        assert len((await show_held(control, request))["letters"]) == 1
        if "encrypted" not in name and cell != "message.trace":
            await release_held(control, request)
            await bus.advance(1)
        assert [b"2" in body and b"1" not in body for body in bus.targets["erp"].bodies] == [True]
        await discard_held(control, {**request, "reason": "damaged"})
        assert not (await list_held(control, request))["groups"]
        assert (await bus.bus.store.query(check_accounting_now)).balanced
