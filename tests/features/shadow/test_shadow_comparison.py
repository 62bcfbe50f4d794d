"""An old and a new target behind one name (`compare = true`): the old one answers, the new one is only compared."""

import json
from collections.abc import Sequence
from pathlib import Path

import pytest

from esb import Reply
from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.metrics import Metrics
from esb.admin.monitoring.status import read_status
from esb.admin.request_parsing import UnknownName
from esb.admin.store_access import writable_access
from esb.config.loader import load, load_with_problems
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.features.shadow import endpoints as comparing
from esb.features.shadow import queries
from esb.features.shadow.comparison import compare_stored
from esb.features.shadow.queries import ResponseDifference
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

REGISTRY = load_plugins()


def config_text(share: str = "100%", more: str = "") -> str:
    return f"""
esb = 2
[defaults]
owner = "tests@example.org"
[target.old]
http = "POST http://127.0.0.1:9/old"
id_header = "Id"
[target.new]
http = "POST http://127.0.0.1:9/new/{{body.id}}"
id_header = "Id"
[target.erp]
any_of = ["old", "new"]
by = "share:{{body.id}}"
shares = {{ new = "{share}" }}
compare = true
[route.r]
from = {{ memory = "in" }}
do = [{{ read = "json" }}]
{more}
to = ["erp"]
"""


def answer(status: int = 200, **output: object) -> Reply:
    return Reply(status=status, body=json.dumps(output).encode())


async def send(bus: Harness, *numbers: int) -> None:
    for number in numbers:
        await bus.send("r", json.dumps({"id": number}))
        await bus.settled()


async def count_differences(bus: Harness) -> dict[str, int]:
    """How often what differed."""
    await bus.settled()
    await compare_stored(bus.bus)
    return {item.what: item.n for item in await found(bus)}


async def found(bus: Harness) -> Sequence[ResponseDifference]:
    return await bus.bus.store.query(queries.read_differences)


async def test_both_targets_are_asked_and_differences_are_grouped_by_field() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["old"].answer(*[answer(total=number, at=[{"n": number}]) for number in range(4)], answer(total=9))
        bus.targets["new"].answer(
            answer(total=0, at=[{"n": 0}]),
            answer(total=100, at=[{"n": 1}]),
            answer(total=200, at=[{"n": 2}]),
            answer(total=3, at=[{"n": 4}]),
            answer(201, total=9),
        )
        await send(bus, *range(5))
        assert await count_differences(bus) == {"alike": 1, "total": 2, "at[].n": 1, "status 201, was 200": 1}
        assert [len(bus.targets[name].taken) for name in ("old", "new")] == [5, 5]
        example = next(item for item in await found(bus) if item.what == "total")
        assert example.example == "total: 200, was 2"
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_failing_new_target_does_not_affect_the_message_and_has_its_own_retries() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["new"].answer("down", "down", "422", "timeout")
        sent = await bus.send("r", '{"id": 1}')
        await bus.settled()
        state = await bus.bus.store.read(message_state, sent.id)
        assert state is not None
        assert state.state == "done"
        await bus.advance(60)
        assert await count_differences(bus) == {"dead, was delivered": 1}
        assert [item.id for item in bus.targets["old"].received] == [f"{sent.id}.erp"]
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_message_that_the_old_target_refuses_goes_to_no_other_and_is_compared_too() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["old"].answer("422", "422")
        bus.targets["new"].answer("422")
        await send(bus, 1, 2)
        assert await count_differences(bus) == {"alike": 1, "delivered, was dead": 1}


@pytest.mark.slow
async def test_the_old_target_retries_by_its_policy_and_an_ended_comparison_waits_for_nothing() -> None:
    text = config_text().replace(
        "compare = true", 'compare = true\nretry = "short"\n[retry.short]\ntransient = { attempts = 3 }'
    )
    async with open_harness(text) as bus:
        bus.targets["old"].answer(*["down"] * 9)
        bus.targets["new"].answer(*["down"] * 99)
        sent = await bus.send("r", '{"id": 1}')
        await bus.advance(600)
        state = await bus.bus.store.read(message_state, sent.id)
        assert state is not None
        assert (state.state, len(bus.targets["old"].received)) == ("dead", 3)
        assert await bus.bus.store.query(queries.count_waiting) == {"erp": 1}
        await bus.apply_config(text.replace("compare = true", "compare = false"))
        await compare_stored(bus.bus)
        assert await bus.bus.store.query(queries.count_waiting) == {}


@pytest.mark.slow
async def test_only_a_share_of_the_keys_is_compared_and_the_old_target_gets_all() -> None:
    async with open_harness(config_text("30%")) as bus:
        await send(bus, *range(30))
        assert len(bus.targets["old"].taken) == 30
        asked = len(bus.targets["new"].taken)
        assert 0 < asked < 20
        assert await count_differences(bus) == {"alike": asked}


async def test_counts_and_unpaired_answers_survive_a_restart(tmp_path: Path) -> None:
    loaded = load(write_config(tmp_path, config_text(), {}), REGISTRY)
    async with open_config_harness(loaded, REGISTRY, tmp_path) as bus:
        bus.targets["new"].answer("ok", "down")
        await send(bus, 1)
        assert await count_differences(bus) == {"alike": 1}
        bus.targets["old"].answer(answer(total=1))
        bus.targets["new"].answer(answer(total=2))
        await send(bus, 2)
        clock, doubles = bus.clock, bus.targets
    async with open_config_harness(loaded, REGISTRY, tmp_path, clock=clock, doubles=doubles) as bus:
        await bus.advance(10)
        assert await count_differences(bus) == {"alike": 1, "total": 1}


async def test_status_metrics_and_command_show_the_comparison_and_it_can_be_reset() -> None:
    async with open_harness(config_text()) as bus:
        control = ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)
        bus.targets["new"].answer("ok", answer(total=1))
        await send(bus, 1, 2)
        await count_differences(bus)
        status = await read_status(control, {})
        assert status["compared"] == [{"name": "erp", "alike": 1, "differ": 1, "missed": 0}]
        assert b'esb_compared{outcome="differ",target="erp"} 1.0' in Metrics().render(status)
        (only,) = (await comparing.list_comparisons(control, {}))["targets"]
        assert (only["alike"], only["differ"], len(only["differences"])) == (1, 1, 1)
        await comparing.reset_comparison(control, {"target": "erp"})
        assert (await comparing.list_comparisons(control, {"target": "erp"}))["targets"][0]["differ"] == 0
        with pytest.raises(UnknownName):
            await comparing.list_comparisons(control, {"target": "old"})
        with pytest.raises(UnknownName):
            await comparing.reset_comparison(control, {"target": ""})


async def test_secrets_of_answers_are_in_no_example() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["old"].answer(answer(token="alpha", iban="DE1"))
        bus.targets["new"].answer(answer(token="beta", iban="DE2"))
        await send(bus, 1)
        assert await count_differences(bus) == {"token, iban": 1}
        (only,) = await found(bus)
        assert not {"alpha", "beta", "DE1", "DE2"} & set(only.example.replace(":", " ").split())


async def test_a_message_that_is_set_aside_later_is_not_sent_to_the_new_target() -> None:
    text = config_text().replace('to = ["erp"]', 'to = ["erp", { from = "{body.nothing}", allow = ["old"] }]')
    async with open_harness(text) as bus:
        await send(bus, 1)
        assert [bus.targets[name].received for name in ("old", "new")] == [[], []]


@pytest.mark.slow
async def test_answers_that_wait_for_the_other_side_and_kinds_of_differences_are_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(queries, "MAX_WAITING_ANSWERS", 3)
    monkeypatch.setattr(queries, "MAX_DIFFERENCES", 2)
    async with open_harness(config_text()) as bus:
        await bus.bus.pauses.pause("target", "new", "not yet", by="test")
        await send(bus, *range(5))
        assert await count_differences(bus) == {"not compared": 2}
        bus.targets["old"].answer(*[answer()] * 3)
        bus.targets["new"].answer(*["ok"] * 3, answer(a=1), answer(b=1), answer(c=1))
        await bus.bus.pauses.resume("target", "new")
        await send(bus, *range(10, 13))
        assert sum((await count_differences(bus)).values()) == 8
        assert len(await found(bus)) <= 4


def test_comparing_needs_a_share(tmp_path: Path) -> None:
    text = config_text().replace('by = "share:{body.id}"\nshares = { new = "100%" }\n', "")
    _, problems = load_with_problems(write_config(tmp_path, text, {}), REGISTRY, {})
    assert [item.code for item in problems if item.severity == "error"] == ["E363"]


async def test_the_request_of_a_step_is_compared_too_and_the_old_target_answers_it() -> None:
    steps = """, { saga = [{ ask = "erp" }] },
{ enrich = "erp", with = '{ {"id": body.id} }', into = "body.price", cache = "1h" }]"""
    asks = (
        config_text()
        .replace('{ read = "json" }]', f'{{ read = "json" }}{steps}')
        .replace('to = ["erp"]', 'to = ["out"]')
    )
    async with open_harness(asks + '[target.out]\nmemory = "out"\n') as bus:
        bus.targets["old"].answer(*[answer(total=1)] * 9)
        bus.targets["new"].answer(answer(total=1), answer(total=2), answer(total=1))
        await send(bus, 1)
        assert await count_differences(bus) == {"alike": 1, "total": 1}
        await bus.send("r", '{"id": 1}')
        assert await count_differences(bus) == {"alike": 2, "total": 1}, "the second answer was remembered"
        assert [json.loads(body)["price"] for body in bus.targets["out"].bodies] == [{"total": 1}] * 2
        assert await bus.bus.store.query(queries.count_waiting) == {}
        assert (await bus.bus.store.query(check_accounting_now)).balanced
