"""The error of a target is stored and logged without the hidden values of its message."""

import json
from collections.abc import Sequence

import pytest
from support.hidden_emails import CONFIG, Unwrapping

from esb import Rejected
from esb.admin.control_bus import create_control_bus
from esb.admin.messages.message_view import show_message
from esb.engine.store.journeys import DeliveryRow, list_deliveries
from esb.testing.harness import Harness, open_harness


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


@pytest.mark.slow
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
