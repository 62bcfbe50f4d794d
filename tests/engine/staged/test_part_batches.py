"""The parts of a split are planned in batches, and each keeps its own values, plan and time limit."""

import json
import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from typing import Any

import pytest
from esb_plugins.formats.csv import CsvCodec
from msgspec import Struct
from msgspec.structs import replace

from esb import Component, Message, hook
from esb.engine.routing.planner import Planner
from esb.engine.staged import part_reader
from esb.engine.staged.part_reader import PartReader
from esb.engine.store.records import NewMessage
from esb.engine.store.staged.stages import OpenMessage
from esb.plugin.watchdog import Watchdog, allow_waiting
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "csv" }, { split = "rows" }, { set = { "body.head" = "default(source.head, 'none')" } }, { write = "json" }]
to = ["erp"]
"""
ROUTES = """
[target.crm]
memory = "crm"
order_by = "{body.id}"
[route.bare]
from = { memory = "bare" }
do = [{ read = "csv" }, { split = "rows" }]
to = ["erp"]
[route.cases]
from = { memory = "cases" }
do = [
  { read = "csv" },
  { split = "rows", once = "{body.id}", keys = { n = "{body.n}" } },
  { set = { "body.n" = "int(body.n)" } },
  { keep = "body.n != 3", reason = "three" },
  { tap = "erp" },
  { write = "json" },
]
cases = [{ name = "big", when = "body.n > 6", to = ["erp", "crm"] }, { name = "small", when = "body.n > 1", to = ["erp"] }]
[route.gathered]
from = { memory = "gathered" }
do = [{ read = "csv" }, { split = "rows" }, { set = { "body.n" = "int(body.n)" } }, { gather = "split" }]
to = ["erp"]
[route.watched]
from = { memory = "watched" }
do = [{ read = "csv" }, { split = "rows" }, { watch = "a" }, { watch = "b" }, { watch = "c" }]
to = ["erp"]
"""
HEADS = ["a", "a", "b", None, None, "b", 1, True]


async def test_each_part_sees_the_source_fields_that_its_codec_gave_it(monkeypatch: pytest.MonkeyPatch) -> None:
    parts = CsvCodec.parts

    def with_heads(codec: CsvCodec, chunks: Any, path: str) -> Iterator[Any]:
        for part, head in zip(parts(codec, chunks, path), HEADS, strict=True):
            yield replace(part, about={} if head is None else {"head": head})

    monkeypatch.setattr(CsvCodec, "parts", with_heads)
    async with open_harness(CONFIG) as bus:
        await bus.send("orders", "id,n\n" + "".join(f"{at},1\n" for at in range(len(HEADS))))
        await bus.settled()
        rows = sorted(map(json.loads, bus.targets["erp"].bodies), key=lambda row: row["id"])
    assert [repr(row["head"]) for row in rows] == [repr(head or "none") for head in HEADS]


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    name: str


class Watch:
    """A plugin with the step `watch`, which shows the id of each part to a function."""

    def __init__(self, see: Callable[[str], None] = lambda id: None) -> None:
        self.see = see

    def apply(self, message: Message) -> Sequence[Message]:
        self.see(message.body["id"])
        return (message,)

    @hook
    def esb_steps(self) -> list[Component[Any]]:
        step = Component(
            kind="step", name="watch", about="Shows a part", options=Options, main="name",
            open=lambda options, context: nullcontext(self), example='do = [{ watch = "x" }]',
        )  # fmt: skip
        return [step]


def plan_file(planner: Planner, text: str, watchdog: Watchdog) -> tuple[list[NewMessage], str]:
    """The plans of all parts, and the error that has ended the input."""
    row = OpenMessage(
        row=1, uid="file", made="source", route=planner.spec.name, caller="", accepted_at=1.0, stage="split:1",
        headers={}, source={}, config_hash="", body=text.encode(), body_file=None, media="text/csv", size=len(text),
    )  # fmt: skip
    reader = PartReader(planner, row, None, watchdog)
    plans, error, is_finished = [], reader.start(0), False
    while error is None and not is_finished:
        made, error, is_finished = reader.next_chunk()
        plans += made
    return plans, str(error or "")


def comparable(plan: NewMessage) -> NewMessage:
    return replace(plan, part_key=plan.part_key and replace(plan.part_key, other_payloads=()))


@pytest.mark.slow
async def test_parts_that_are_planned_together_get_the_plans_that_they_get_alone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    chance, states = random.Random(42), set()
    monkeypatch.setattr(part_reader, "MAX_CHUNK_PARTS", 20)
    async with open_harness(CONFIG + ROUTES, plugins=[Watch()]) as bus:
        for route in bus.bus.config.routes:
            for count, end in ((0, ""), (1, ""), (7, ""), (20, ""), (21, '"cut'), (chance.randrange(50, 90), '"cut')):
                cells = [*"0123456789", "x", "", "1,2"]
                rows = [f"{chance.choice([at, at, at, ''])},{chance.choice(cells)}\n" for at in range(count)]
                results = []
                for size in (1, 7, 50):
                    monkeypatch.setattr(part_reader, "BATCH_PARTS", size)
                    text = "".join(["id,n\n", "a,1\n" * bool(count), *rows[1:], end])
                    plans, error = plan_file(bus.bus.planners.current(route), text, Watchdog(2))
                    results.append((list(map(comparable, plans)), error))
                assert results[0] == results[1] == results[2]
                assert [plan.part for plan in plans] == list(range(1, len(plans) + 1))
                assert bool(error) == bool(end)
                states |= {plan.state for plan in plans}
    assert states == {"open", "quarantined", "unmatched", "dropped"}


async def test_a_part_has_one_time_limit_for_all_its_steps_which_no_other_part_uses_up() -> None:
    watchdog, left = Watchdog(10), []

    def spend(id: str) -> None:
        call = watchdog.thread_call
        left.append((id, round(call.deadline - call.meter.used_s)))
        if id == "waits":
            with allow_waiting(5):
                call.meter.used_s += 4
        elif id == "computes":
            call.meter.used_s += 3

    async with open_harness(CONFIG + ROUTES, plugins=[Watch(spend)]) as bus:
        plan_file(bus.bus.planners.current("watched"), "id,n\ncomputes,1\nquick,1\nwaits,1\n", watchdog)
    assert left == [item for seconds in (10, 7, 4) for item in (("computes", seconds), ("quick", 10), ("waits", 10))]


@pytest.mark.slow
async def test_a_step_that_spins_is_stopped_for_its_part_and_the_batch_goes_on_r18() -> None:
    def spin(id: str) -> None:
        while id == "2":
            pass

    async with open_harness(CONFIG + ROUTES + '[bus]\nstep_timeout = "300ms"\n', plugins=[Watch(spin)]) as bus:
        await bus.send("watched", "id,n\n1,1\n2,1\n3,1\n")
        await bus.settled()
        assert sorted(bus.targets["erp"].bodies) == [b"id,n\n1,1\n", b"id,n\n3,1\n"]
