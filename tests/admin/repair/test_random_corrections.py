"""Random corrections sort, number, filter and swap the rows and documents of an order, and then it is repaired."""

import json
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest
from support.wrong_plant import Plant, open_plant

from esb.admin.repair.commands import KEEPING_EDITS

pytestmark = pytest.mark.slow

CASES = 30
LINES = [
    {"sku": sku, "qty": qty, "cents": cents} for sku, qty, cents in zip("ABCD", (1, 0, 2, 1), (5, 7, 9, 3), strict=True)
]
FIELDS = [("sku", "price"), ("article",), ("article", "price"), ("sku", "article", "price")]
SHAPES = ["rows", "rows", "numbered rows", "numbered rows", "numbered parts", "handed rows", "documents"]


class Version(NamedTuple):
    """One configuration of a route. `articles` is its table, with an article for each line."""

    articles: tuple[int, ...]
    factor: int
    filters: bool
    sorts: bool


class Case(NamedTuple):
    name: str
    shape: str
    fields: tuple[str, ...]
    wrong: Version
    right: Version

    @property
    def changes_number_of_documents(self) -> bool:
        return self.shape == "documents" and self.wrong.filters != self.right.filters

    def list_rows(self, version: Version) -> dict[str, str]:
        """The line of each body that the target gets, in their order."""
        lines = [
            {**line, "article": str(article), "price": line["cents"] * version.factor}
            for line, article in zip(LINES, version.articles, strict=True)
            if line["qty"] or not version.filters
        ]
        lines.sort(key=lambda line: line["article"] if version.sorts else 0)
        rows = {}
        for number, line in enumerate(lines, 1):
            row = {name: line[name] for name in self.fields} | ({"pos": number} if "numbered" in self.shape else {})
            rows[json.dumps(row, sort_keys=True)] = line["sku"]
        return rows

    def build_route(self, version: Version) -> str:
        name = self.name
        text = f'[target.{name}]\nmemory = "{name}"\n'
        text += f'[lookup.{name}]\ncsv = "{name}.csv"\nkey = "sku"\nvalue = "article"\n'
        text += f'[route.{name}]\nfrom = {{ memory = "{name}" }}\n'
        values = {"sku": "x.sku", "article": f'lookup("{name}", x.sku)', "price": f"x.cents * {version.factor}"}
        row = ", ".join(f'"{field}": {values[field]}' for field in self.fields)
        lines = "body.lines" + ".filter(x, x.qty > 0)" * version.filters
        lines += f".sortBy(x, {values['article']})" * version.sorts
        number = '"pos": i + 1, ' if self.shape == "numbered rows" else ""
        steps = f"""{{ read = "json" }}, {{ set = {{ body = '{lines}.transformList(i, x, {{{number}{row}}})' }} }}"""
        write = '{ write = "json" }'
        if self.shape == "documents":
            count = len(self.list_rows(version))
            ways = (
                f'{{ target = "{name}", do = [{{ set = {{ body = "body[{at}]" }} }}, {write}] }}' for at in range(count)
            )
            return f"{text}do = [{steps}]\nto = [{', '.join(ways)}]\n"
        steps += ', { split = "body" }' + ', { set = { "body.pos" = "part.index" } }' * (self.shape == "numbered parts")
        text += f"do = [{steps}, {write}]\n"
        if self.shape == "handed rows":
            text += f'to = ["route:{name}_next"]\n[route.{name}_next]\nfrom = {{ route = true }}\n'
        return f'{text}to = ["{name}"]\n'


def draw_case(random: Random, name: str) -> Case:
    articles = random.sample(range(4100, 4900), 6)
    wrong = Version(tuple(articles[:4]), 100, filters=random.random() < 0.3, sorts=random.random() < 0.6)
    first, second = random.sample(range(4), 2)
    fields = random.choice(FIELDS)
    right = wrong
    for change in random.sample(["replace", "replace two", "swap", "factor", "filter", "sort"], random.randint(1, 3)):
        if change.startswith("replace") and articles[4] not in articles[:4]:  # no two lines have the same article
            articles[first] = articles[4]
        if change == "replace two":
            articles[second] = articles[5]
        if change == "swap":
            articles[first], articles[second] = articles[second], articles[first]
        right = Version(
            tuple(articles[:4]),
            factor=1 if change == "factor" else right.factor,
            filters=right.filters != (change == "filter"),
            sorts=right.sorts != (change == "sort"),
        )
    return Case(name, random.choice(SHAPES), fields, wrong, right)


def write_config(folder: Path, cases: list[Case], side: str) -> str:
    """Writes the tables, and returns the text of the configuration."""
    (folder / "lookups").mkdir(exist_ok=True)
    text = 'esb = 2\ndefaults = { owner = "ops" }\n'
    for case in cases:
        version = getattr(case, side)
        rows = "".join(f"{line['sku']},{article}\n" for line, article in zip(LINES, version.articles, strict=True))
        (folder / "lookups" / f"{case.name}.csv").write_text(f"sku,article\n{rows}")
        text += case.build_route(version)
    return text


def read_taken(plant: Plant, case: Case) -> list[str]:
    return [json.dumps(json.loads(body), sort_keys=True) for body in plant.harness.targets[case.name].bodies]


async def send_order(plant: Plant, case: Case, random: Random, state: str) -> None:
    if state == "waiting":
        await plant.pause(case.name)
    else:
        answers = [random.choice(["ok", "422"]) for _ in case.list_rows(case.wrong)]
        answers[random.randrange(len(answers))] = "422"
        plant.harness.targets[case.name].answer(*answers, "ok")
    await plant.harness.send(case.name, json.dumps({"lines": LINES}))


async def repair(plant: Plant, cases: list[Case], way: str) -> None:
    if way == "try again":
        await plant.replay(kind="held", all=True, through=KEEPING_EDITS, rate="1000/s")
        return
    for case in cases:
        if way == "process again":
            await plant.replay("/process-again", route=case.name)
        # Process again adds no document at a paused target, and only names a waiting one that is no longer wanted.
        if way == "update" or case.changes_number_of_documents:
            await plant.update(case.name)
        await plant.resume(case.name)


def list_faults(case: Case, before: list[str], added: list[str], held: int) -> list[str]:
    """A row that had arrived stands for the corrected row that it equals, or else for its line."""
    wrong = case.list_rows(case.wrong)
    right = case.list_rows(case.right)
    lines = Counter(right.get(row) or wrong[row] for row in before)
    sent = Counter(right.get(row) for row in added)
    faults = [f"outdated: {row}" for row in added if row not in right]
    if "sku" in case.fields or case.wrong.articles == case.right.articles:
        faults += [f"doubled line: {line}" for line in sent if lines[line]]
    faults += [f"doubled: {row}" for row in added if (before + added).count(row) > 1]
    articles = Counter(json.loads(row).get("article") for row in before + added if "sku" not in case.fields)
    faults += [f"doubled article: {article}" for article, count in articles.items() if count > 1]
    names_missing = case.shape == "documents" and len(right) > len(wrong)  # --process-again adds a document
    if len(before + added) < len(right) and not held and not names_missing:
        faults.append("a row is missing, and nothing is held")
    return faults


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 10))])
@pytest.mark.parametrize(("state", "way"), [("dead", "try again"), ("waiting", "update"), ("waiting", "process again")])
async def test_a_repair_sends_no_doubled_or_outdated_row_and_holds_a_missing_one(
    tmp_path: Path, state: str, way: str, seed: int
) -> None:
    random = Random(f"{way} {seed}")
    cases = [draw_case(random, f"case{number}") for number in range(CASES if state == "dead" else CASES // 3)]
    async with open_plant(tmp_path, write_config(tmp_path, cases, "wrong")) as plant:
        for case in cases:
            await send_order(plant, case, random, state)
        await plant.harness.advance(1)
        before = {case: read_taken(plant, case) for case in cases}
        await plant.apply(write_config(tmp_path, cases, "right"))
        await repair(plant, cases, way)
        await plant.harness.advance(1)
        added = {case: read_taken(plant, case)[len(before[case]) :] for case in cases}
        listed: list[Any] = (await plant.get("/held/held?limit=1000"))["deliveries"]
    held = Counter(item["target"] for item in listed)
    faults = {case: list_faults(case, before[case], added[case], held[case.name]) for case in cases}
    assert not [(case, before[case], added[case], found) for case, found in faults.items() if found]
    assert sum(map(bool, added.values())) >= len(cases) / 3, "holding everything is no repair"
