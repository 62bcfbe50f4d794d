"""The error of a target is stored and logged without the hidden values of its message."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct

from esb import Component, Message, Rejected, StepEffect, hook
from esb.admin.control_bus import create_control_bus
from esb.admin.dry_run.impact import impact_on
from esb.admin.messages.message_view import show_message
from esb.engine.store.journeys import DeliveryRow, list_deliveries
from esb.features.replay.handlers import preview_replay
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 1
[bus]
hide = ["email"]
[defaults]
owner = "tests@example.org"
[retry.once]
permanent = { attempts = 1 }
[target.customer]
file = "out"
name = "{body.to}"
retry = "once"
[map.letter]
to = "body.email"
[route.invoices]
from = { memory = "invoices" }
do = [{ read = "json" }, { map = "letter" }, { write = "json" }]
to = ["customer"]
"""


class Unwrapping:
    """A plugin with a step that stands for a decryption."""

    class Options(Struct, frozen=True, forbid_unknown_fields=True):
        form: str

    def apply(self, message: Message) -> Sequence[Message]:
        return [message.with_body(bytes.fromhex(message.body.decode()))]

    def unwrap(self, chunks: Iterable[bytes]) -> Iterable[bytes]:
        return [bytes.fromhex(b"".join(chunks).decode())]

    @staticmethod
    @hook
    def esb_steps() -> list[Component[Any]]:
        step = Component(
            kind="step", name="unwrap", about="Unwraps", options=Unwrapping.Options, main="form", example="",
            open=lambda options, context: nullcontext(Unwrapping()), effect=lambda options: StepEffect(body="unwrapped"),
        )  # fmt: skip
        return [step]


async def refused(bus: Harness, *names: str) -> Sequence[DeliveryRow]:
    for name in names:
        bus.targets["customer"].answer(Rejected(f'550 <{name}@example.org> says "unknown"'))
        await bus.send("invoices", json.dumps({"document": "A" * 70_000, "email": f"{name}@example.org"}))
        await bus.settled()
    return await bus.bus.store.query(list_deliveries)


async def test_the_errors_of_large_messages_are_masked_and_stay_in_one_group(caplog: pytest.LogCaptureFixture) -> None:
    async with open_harness(CONFIG) as bus:
        first, second = await refused(bus, "ann", "bob")
    assert first.reason.startswith("550 <hidden:")
    assert first.reason.endswith('> says "unknown"')
    assert first.reason != second.reason
    assert first.fingerprint == second.fingerprint
    assert "@example.org" not in caplog.text


@pytest.mark.parametrize("name", ["{body.to}", "letter"])
async def test_quoted_texts_and_sent_values_are_hidden_when_the_message_is_too_large_to_search(
    monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr("esb.engine.delivery.hidden_values.MAX_SEARCHED_BYTES", 1000)
    async with open_harness(CONFIG.replace("{body.to}", name)) as bus:
        [row] = await refused(bus, "ann")
    assert row.reason == "550 <***> says ***"


async def test_a_body_that_only_a_step_can_open_has_its_values_hidden_too() -> None:
    config = CONFIG.replace('{ read = "json" }', '{ unwrap = "hex" }, { read = "json" }')
    async with open_harness(config, plugins=[Unwrapping]) as bus:
        bus.targets["customer"].answer(Rejected("550 <ann@example.org>"))
        accepted = await bus.send("invoices", b'{"email": "ann@example.org"}'.hex())
        await bus.settled()
        shown = await show_message(create_control_bus(bus.bus), {"id": accepted.id, "body": "1"})
        [row] = await bus.bus.store.query(list_deliveries)
    assert row.reason.startswith("550 <hidden:")
    assert "ann@" not in str(shown)


async def test_the_health_of_a_component_has_no_value_of_a_hidden_column() -> None:
    async with open_harness(CONFIG) as bus:
        text = 'passed over: email = ["a@b.org", "c@d.org"], id = "7"; `esb sources reset --set email=VALUE`'
        bus.bus.services.health("route.invoices", "degraded", text)
        reason = bus.bus.services.healths["route.invoices"].reason
    assert "@" not in reason
    assert reason.endswith('id = "7"; `esb sources reset --set email=VALUE`')


@pytest.mark.parametrize("copy", ["body.email", "'A long text that is cut in a list: ' + body.email"])
@pytest.mark.parametrize("is_wrapped", [False, True])
async def test_the_differences_of_a_plan_and_a_replay_have_no_hidden_value(
    tmp_path: Path, copy: str, is_wrapped: bool
) -> None:
    config = CONFIG.replace("do = [", 'do = [{ unwrap = "hex" }, ') if is_wrapped else CONFIG
    body = b'{"email": "ann@example.org"}'
    async with open_harness(config, plugins=[Unwrapping], folder=tmp_path) as bus:
        bus.targets["customer"].answer("422")
        await bus.send("invoices", body.hex() if is_wrapped else body)
        await bus.settled()
        before = bus.bus.config, bus.bus.registry
        await bus.apply_config(config.replace("[map.letter]", f'[map.letter]\ncopy = "{copy}"'))
        after = bus.bus.config, bus.bus.registry
        [group] = (await impact_on([bus.bus.store.folder], 10, before, after, frozenset({"invoices"}))).groups
        [trial] = (await preview_replay(create_control_bus(bus.bus), {"kind": "dead"}))["deliveries"]
    for [line] in (group.details, trial["details"]):
        assert line.startswith("copy: ")
        assert "ann" not in line


HANDED = CONFIG.replace(
    'to = ["customer"]',
    'to = ["route:letters"]\n[route.letters]\nfrom = { route = true }\ndo = [{ read = "json" }]\nto = ["customer"]',
)
SPLIT = CONFIG.replace('to = "body.email"', "all = \"[{'to': body.email}]\"").replace(
    "{ write", '{ split = "body.all" }, { write'
)


@pytest.mark.parametrize("config", [HANDED, SPLIT], ids=["handed", "split"])
@pytest.mark.parametrize("is_wrapped", [False, True])
async def test_a_value_stays_hidden_in_a_message_that_was_made_after_it_was_renamed(
    config: str, is_wrapped: bool, caplog: pytest.LogCaptureFixture
) -> None:
    config = config.replace("do = [", 'do = [{ unwrap = "hex" }, ', 1) if is_wrapped else config
    body = b'{"email": "ann@example.org"}'
    async with open_harness(config, plugins=[Unwrapping]) as bus:
        bus.targets["customer"].answer(Rejected("550 <ann@example.org>"))
        await bus.send("invoices", body.hex() if is_wrapped else body)
        await bus.settled()
        [delivery], control = bus.targets["customer"].received, create_control_bus(bus.bus)
        shown = await show_message(control, {"id": delivery.id, "body": "1"})
        preview = await preview_replay(control, {"kind": "dead"})
    assert "550 <hidden:" in caplog.text
    assert "ann@" not in f"{shown} {preview} {caplog.text}"
