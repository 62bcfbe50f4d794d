"""An action is highlighted only where the cause makes it the right one, and each highlighted action ends its hold."""

import base64
import json
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct
from support.held_causes import list_held, open_causes, read_highlights, reply, send
from support.page_bus import PageBus
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.held.actions import ACTIONS, Circumstances, advise

LABELS = {"correct": ["Correct"], "try-again": ["Try again"], "discard": ["Discard"], "": []}


class Case(Struct, frozen=True):
    """The `bodies` for a route leave one item with this hold. `answers` are those of the doubles, by target."""

    hold: str
    advised: str
    route: str
    bodies: list[object]
    answers: dict[str, list[Any]] = {}
    correction: object = None


CASES = {
    "no number": Case("invalid", "correct", "number", [{"n": "1O"}], correction={"n": "10"}),
    "no field": Case("invalid", "correct", "number", [{}], correction={"n": "10"}),
    "no JSON": Case("invalid", "correct", "plain", ["{x"], correction={}),
    "contract": Case("broken-rule", "correct", "contract", [{"n": 0}], correction={"n": 1}),
    "no postcode": Case("doubted", "", "zip", [{}]),
    "required field": Case("failed", "correct", "kinds", [{}], correction={"kind": "a"}),
    "no field for a case": Case("parked-by-case", "correct", "cases", [{}], correction={"kind": "a"}),
    "422": Case("rejected", "correct", "shop", [{"status": 422}], correction={"status": 422, "is_right": True}),
    "own value after a response": Case(
        "invalid",
        "correct",
        "found",
        [{"ean": 1, "n": "x"}],
        {"articles": [reply({"price": 5})] * 2},
        {"ean": 1, "n": 1},
    ),
    "outage": Case("failed", "try-again", "plain", [{}], {"erp": ["500"]}),
    "outage of a call": Case(
        "invalid", "try-again", "found", [{"ean": 1, "n": 1}], {"articles": ["500", reply({"price": 5})]}
    ),
    "duplicate": Case("duplicate", "discard", "invoices", [{"no": 1}, {"no": 1}]),
    "second invoice": Case("conflict", "", "invoices", [{"no": 1, "id": 1}, {"no": 1, "id": 2}]),
    "409": Case("rejected", "", "shop", [{"status": 409}]),
    "404": Case("rejected", "", "shop", [{"status": 404}]),
    "lost response": Case("unknown-outcome", "", "plain", [{}], {"erp": ["504"]}),
    "total line": Case("doubted", "", "lists", ["sku,n\nA,5\nB,2\nTotal,7\n"]),
    "no case": Case("no-case", "", "cases", [{"kind": "c"}]),
    "parked on purpose": Case("parked-by-case", "", "cases", [{"kind": "b"}]),
    "unknown article": Case("invalid", "", "found", [{"ean": 1, "n": 1}], {"articles": [reply(None, 404)]}),
    "locked account": Case("invalid", "", "booked", [{}], {"carrier": [reply({"error": "locked"})]}),
    "wrong price": Case("invalid", "", "found", [{"ean": 1, "n": 1}], {"articles": [reply({"price": "n/a"})]}),
}
NEEDLESS = {
    "corrected": ("number", "UPDATE message SET cause = 'corrected'"),
    "replaced": ("number", "UPDATE held SET is_outdated = 1"),
    "unstored": ("plain", "UPDATE delivery SET cause = 'unstored'"),
}
"""The holds that need a long history: a route that holds an item, and the statement that gives it this history."""


def test_each_advice_for_each_cause_has_a_case() -> None:
    attempts = [frozenset(kinds) for kinds in ((), ("transient",), ("auth",), ("transient", "unknown"))]
    truths = (False, True)
    facts = [
        Circumstances(code=code, status=status, attempts=kinds, has_target=has_target, lacks_value=lacks_value)
        for code, status, kinds, has_target, lacks_value in product(("", "M251"), (None, 422), attempts, truths, truths)
    ]
    advised = {(hold, action) for hold in ACTIONS for fact in facts if (action := advise(hold, fact))}
    tried = {(case.hold, case.advised) for case in CASES.values() if case.advised}
    assert advised == tried | {(hold, "discard") for hold in NEEDLESS} | {("no-target", "try-again")}
    assert all(action in ACTIONS[hold] for hold, action in advised)


async def follow_advice(bus: PageBus, item: Any, correction: object = None) -> None:
    """Does what the highlighted action does, and waits until nothing is held."""
    form = {"ids": item["id"], "reason": "as advised"}
    if item["advised"] == "discard":
        await bus.client.post("/ui/held/held/discard", data=form, raise_for_status=True)
    elif item["advised"] == "try-again":
        assert "Send 1 item" in await bus.text(f"/ui/held/held/replay?ids={item['id']}")
        form |= {"through": "now-or-edited", "name": "0123456789ab"}
        await bus.client.post("/ui/held/held/replay", data=form, raise_for_status=True)
    else:
        body = base64.b64encode(json.dumps(correction).encode()).decode()
        await bus.client.post("/held/held/edit", json={"id": item["id"], "body": body}, raise_for_status=True)
        await bus.client.post("/ui/held/held/release", data=form, raise_for_status=True)

    async def has_ended() -> bool:
        await bus.harness.advance(1)
        return not await list_held(bus)

    await until(has_ended)


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
@pytest.mark.soak(ci_step=4)
async def test_the_list_and_the_item_highlight_only_an_action_that_ends_the_hold(tmp_path: Path, case: Case) -> None:
    async with open_causes(tmp_path) as bus:
        for target, answers in case.answers.items():
            bus.harness.targets[target].answer(*answers)
        for body in case.bodies:
            await send(bus, case.route, body)
        (item,) = await until(lambda: list_held(bus))
        assert (item["hold"], item["advised"]) == (case.hold, case.advised)
        assert await read_highlights(bus, f"/ui/held/held/item/{item['id']}") == LABELS[case.advised]
        assert sorted(set(await read_highlights(bus, "/ui/held"))) == LABELS[case.advised]
        if case.advised:
            await follow_advice(bus, item, case.correction)


@pytest.mark.slow
@pytest.mark.parametrize("hold", NEEDLESS)
async def test_a_discard_ends_the_hold_of_a_needless_item(tmp_path: Path, hold: str) -> None:
    route, statement = NEEDLESS[hold]
    async with open_causes(tmp_path) as bus:
        bus.harness.targets["erp"].answer("422")
        await send(bus, route, {})
        await create_control_bus(bus.harness.bus).access.commit(lambda change: change.db.execute(statement).rowcount)
        (item,) = await list_held(bus)
        assert (item["hold"], item["advised"]) == (hold, "discard")
        await follow_advice(bus, item)


@pytest.mark.slow
async def test_try_again_is_highlighted_once_a_removed_target_is_back(tmp_path: Path) -> None:
    more = '[target.old]\nmemory = "old"\n[route.old]\nfrom = { memory = "old" }\nto = ["old"]\n'
    async with open_causes(tmp_path, more) as bus:
        config = (tmp_path / "routes.toml").read_text()
        await bus.client.post("/pause", json={"scope": "target", "name": "old", "reason": "x"}, raise_for_status=True)
        await send(bus, "old", {})
        await bus.harness.apply_config(config.replace(more, ""))
        (item,) = await until(lambda: list_held(bus))
        assert (item["hold"], item["advised"]) == ("no-target", "")
        await bus.harness.apply_config(config)
        await bus.client.post("/resume", json={"scope": "target", "name": "old"})
        (item,) = await list_held(bus)
        assert item["advised"] == "try-again"
        await follow_advice(bus, item)
        assert bus.harness.targets["old"].bodies == [b"{}"]
