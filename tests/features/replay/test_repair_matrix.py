"""Ten mistakes are repaired in six ways. No way sends old or double content, and what a way cannot repair is listed."""

import json
import re
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from support.wrong_plant import Plant, open_plant

pytestmark = pytest.mark.slow


class Mistake(NamedTuple):
    """The rest of a route, in which `<<wrong||right>>` marks the mistake and `@` stands for the name of the route.
    `erp` and `wms` are the values that its two targets should have got."""

    route: str
    erp: tuple[int, ...] = ()
    wms: tuple[int, ...] = ()


def steps(*middle: str, last: str = "") -> str:
    return f'do = [{{ read = "json" }}, {"".join(middle)}{{ write = "json" }}, {last}]\n'


def assign(field: str, expression: str) -> str:
    return f"""{{ set = {{ "body.{field}" = '{expression}' }} }}, """


def next_route(name: str, target: str, source: str = "route = true") -> str:
    return f'[route.{name}]\nfrom = {{ {source} }}\n{steps()}to = ["{target}"]\n'


def document(value: int) -> str:
    return f"""{{ target = "@_erp", do = [{assign("value", str(value))}{{ write = "json" }}] }}, """


ORDER = {"value": 2, "lines": [{"value": 0}, {"value": 1}, {"value": 2}]}
TENFOLD = assign("value", "body.value<<|| * 10>>")
RAISED_LINES = assign("lines", 'body.lines.map(x, {"value": x.value<<|| + 10>>})')
FILTERED_LINES = assign("lines", "body.lines<<||.filter(x, x.value > 0)>>")
SPLIT = '{ split = "body.lines" }, '
TO_ERP = 'to = ["@_erp"]\n'
NEXT = next_route("@_next", "@_erp")
OTHER = next_route("@_other", "@_wms")
SUBSCRIBER = next_route("@_next", "@_erp", source='topic = "@"') + "[topic.@]\n"
MISTAKES = {
    "own_map": Mistake(steps(TENFOLD) + TO_ERP, erp=(20,)),
    "wrong_target": Mistake(steps() + 'to = ["<<@_erp||@_wms>>"]\n', wms=(2,)),
    "missing_target": Mistake(steps() + 'to = ["@_erp"<<||, "@_wms">>]\n', erp=(2,), wms=(2,)),
    "earlier_route": Mistake(steps(TENFOLD) + 'to = ["route:@_next"]\n' + NEXT, erp=(20,)),
    "publisher": Mistake(steps(TENFOLD) + 'to = ["topic:@"]\n' + SUBSCRIBER, erp=(20,)),
    "before_split": Mistake(steps(RAISED_LINES, SPLIT) + TO_ERP, erp=(10, 11, 12)),
    "line_filter": Mistake(steps(FILTERED_LINES, SPLIT) + TO_ERP, erp=(1, 2)),
    "wrong_route": Mistake(steps() + 'to = ["route:<<@_next||@_other>>"]\n' + NEXT + OTHER, wms=(2,)),
    "tap": Mistake(steps(TENFOLD, last='{ tap = "@_erp" }') + 'to = ["@_wms"]\n', erp=(20,), wms=(20,)),
    "second_document": Mistake(f'do = [{{ read = "json" }}]\nto = [<<||{document(7)}>>{document(8)}]\n', erp=(7, 8)),
}
TARGETS = [f"{name}_{system}" for name in MISTAKES for system in ("erp", "wms")]
FIRST_TARGETS = [*(f"{name}_erp" for name in MISTAKES), "tap_wms"]
"""The targets of the wrong configuration."""

NEW_DELIVERIES = dict.fromkeys(["missing_target", "wrong_route", "second_document"], "incomplete")
EXCEPTIONS = {
    ("waiting", "update"): NEW_DELIVERIES,
    ("waiting", "process again"): {"second_document": "incomplete"},
    ("dead", "replay"): NEW_DELIVERIES,
    # A dead letter whose content stays the same needs a release.
    ("dead", "process again"): dict.fromkeys(["missing_target", "line_filter", "second_document"], "incomplete"),
    ("delivered", "changed"): NEW_DELIVERIES | {"wrong_target": "incomplete"},
    ("delivered", "process again"): {},
}
"""By the state of the deliveries and the way of the repair, the mistakes whose result is not right."""


def build_config(side: str) -> str:
    text = 'esb = 2\ndefaults = { owner = "ops" }\n'
    text += "".join(f'[target.{name}]\nmemory = "{name}"\n' for name in TARGETS)
    for name, mistake in MISTAKES.items():
        text += ('[route.@]\nfrom = { memory = "@" }\n' + mistake.route).replace("@", name)
    return re.sub(r"<<(?P<wrong>.*?)\|\|(?P<right>.*?)>>", lambda found: found[side], text)


async def read_taken(plant: Plant) -> dict[str, Counter[Any]]:
    await plant.harness.advance(1)
    return {name: Counter(json.loads(body)["value"] for body in plant.harness.targets[name].bodies) for name in TARGETS}


async def send_orders(plant: Plant, state: str) -> None:
    for target in FIRST_TARGETS:
        if state == "waiting":
            await plant.pause(target)
        elif state == "dead":
            is_split = SPLIT in MISTAKES[target.rpartition("_")[0]].route
            plant.harness.targets[target].answer(*["422"] * (3 if is_split else 1), "ok")
    for name in MISTAKES:
        await plant.harness.send(name, json.dumps(ORDER))


async def repair(plant: Plant, state: str, way: str) -> None:
    if way == "update":
        for target in FIRST_TARGETS:
            await plant.update(target)
    elif way == "process again":
        for name in MISTAKES:  # a paused target refuses the run of only one route
            await plant.replay("/process-again", route=name)
    else:
        await plant.replay(kind=state, all=True, changed=way == "changed")


def judge(name: str, before: dict[str, Counter[Any]], after: dict[str, Counter[Any]]) -> str:
    right = {f"{name}_erp": Counter(MISTAKES[name].erp), f"{name}_wms": Counter(MISTAKES[name].wms)}
    if any(after[target] - (before[target] | values) for target, values in right.items()):
        return "sends wrong"
    return "incomplete" if any(values - after[target] for target, values in right.items()) else "right"


@pytest.mark.parametrize(("state", "way"), EXCEPTIONS)
@pytest.mark.parametrize("runs", [1, pytest.param(2, marks=pytest.mark.soak)])
async def test_a_repair_gives_each_target_what_it_should_have_got(
    tmp_path: Path, state: str, way: str, runs: int
) -> None:
    async with open_plant(tmp_path, build_config("wrong")) as plant:
        await send_orders(plant, state)
        before = await read_taken(plant)
        await plant.apply(build_config("right"))
        for _ in range(runs):
            await repair(plant, state, way)
        if state == "waiting":
            for target in FIRST_TARGETS:
                await plant.resume(target)
        after = await read_taken(plant)
    results = {name: judge(name, before, after) for name in MISTAKES}
    assert {name: result for name, result in results.items() if result != "right"} == EXCEPTIONS[state, way]
