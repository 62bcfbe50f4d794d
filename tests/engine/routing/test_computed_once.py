"""A part of an expression that does not use the item is computed once, and only when it is needed."""

import json
from pathlib import Path
from typing import Any

import pytest

from esb.errors import ExpressionError, MissingField
from esb.expressions import Environment
from tests.support.dry_runs import dry_bodies
from tests.support.maps import compiled

ROWS = [{"n": number, "of": number % 2} for number in range(1, 7)]
SCOPE = {"body": {"rows": ROWS, "none": [], "x": 10}}


class Counted:
    """An environment with the function `seen(x)`, which returns x and notes it."""

    def __init__(self) -> None:
        self.calls: list[Any] = []
        self.environment = Environment({"seen": lambda value: self.calls.append(value) or value})


@pytest.mark.parametrize(
    ("text", "result", "calls"),
    [
        ("body.rows.map(r, r.n + seen(body.x))", [11, 12, 13, 14, 15, 16], [10]),
        ("body.rows.filter(r, r.n > seen(5)).size()", 1, [5]),
        ("body.rows.exists(r, r.n == seen(body.x))", False, [10]),
        ("[1, 2].map(a, [3, 4].map(b, seen(a) * b + seen(0)))", [[3, 4], [6, 8]], [1, 0, 2]),
        ("[1, 2].map(a, [3, 4].map(a, seen(a)).sum() + a)", [8, 9], [3, 4]),
        ("[1, 2].map(a, cel.bind(b, a + 1, seen(b)))", [2, 3], [2, 3]),
        ("[1, 2].map(a, default(seen({}).gone, a))", [1, 2], [{}]),
        ("body.none.map(r, seen(body.gone))", [], []),
        ("[1, 2].map(a, a > 5 ? seen(body.gone) : a)", [1, 2], []),
    ],
)
def test_a_loop_computes_once_what_does_not_use_its_variable(text: str, result: Any, calls: list[Any]) -> None:
    counted = Counted()
    assert counted.environment.compile(text).evaluate(SCOPE) == result
    assert counted.calls == calls


def test_a_kept_part_belongs_to_one_evaluation() -> None:
    program = Counted().environment.compile("[1].map(a, a + seen(body.x))")
    assert [program.evaluate({"body": {"x": x}}) for x in (1, 2)] == [[2], [3]]


def test_the_error_of_a_kept_part_names_its_field() -> None:
    with pytest.raises(MissingField, match=r"body.gone is missing"):
        Counted().environment.compile("[1].map(a, a + seen(body.gone))").evaluate(SCOPE)


@pytest.mark.parametrize("method", ["apply", "apply_by_field"])
@pytest.mark.parametrize(
    "row",
    [
        {"share": "item.n + seen(body.x)"},
        {"share": "item.n + seen(body.x)", "at": "index"},
        {"let x": "seen(body.x)", "share": "item.n + x"},
        {"let n": "item.n", "share": "n + seen(top)"},
        {"share": "item.n + seen(outer.x)"},
    ],
)
def test_a_map_computes_once_what_does_not_use_the_item(row: dict[str, str], method: str) -> None:
    counted, top = Counted(), {"let top": "body.x", "rows": {"each": "body.rows", "map": "row"}}
    made = getattr(compiled(counted.environment, top=top, row=row), method)(SCOPE)
    assert ([one["share"] for one in made["rows"]], counted.calls) == ([11, 12, 13, 14, 15, 16], [10])


def test_the_total_of_a_group_is_computed_once_for_its_lines() -> None:
    counted = Counted()
    mapping = compiled(
        counted.environment,
        top={"groups": {"each": "body.rows", "by": "item.of", "map": "one"}},
        one={"lines": {"each": "group", "map": "line"}},
        line={"rest": "seen(group[*].n.sum()) - item.n"},
    )
    assert [[line["rest"] for line in one["lines"]] for one in mapping.apply(SCOPE)["groups"]] == [
        [8, 6, 4],
        [10, 8, 6],
    ]
    assert counted.calls == [9, 12]


def test_the_search_for_a_failing_field_computes_once_more() -> None:
    counted = Counted()
    row = {"share": "seen(body.x) + 1 / (6 - int(item.n))"}
    with pytest.raises(ExpressionError, match=r"map\.row\.share"):
        compiled(counted.environment, top={"rows": {"each": "body.rows", "map": "row"}}, row=row).apply(SCOPE)
    assert counted.calls == [10, 10]


def test_a_function_that_may_read_the_item_is_called_for_each() -> None:
    def own(scope: Any) -> Any:
        return scope["item"]["n"]

    own.wants_scope = True  # type: ignore[attr-defined]
    mapping = compiled(Environment({"own": own}), top={"r": {"each": "body.rows", "map": "row"}}, row={"n": "own()"})
    assert [one["n"] for one in mapping.apply(SCOPE)["r"]] == [1, 2, 3, 4, 5, 6]


@pytest.mark.slow
@pytest.mark.parametrize(
    "steps",
    [
        """{ set = { "body.rows[*].rest" = 'body.rows.map(r, r.n).sum() - item.n' } }, { write = "json" }""",
        """{ template = "text", text = "{each body.rows}{body.rows.map(r, r.n).sum() - item.n}:{index} {end}" }""",
    ],
)
def test_set_and_templates_compute_a_total_once(steps: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    charged: list[int] = []
    monkeypatch.setattr("esb.expressions.operators.Meter.charge", lambda _, steps: charged.append(steps))
    route = f'[route.a]\nfrom = {{ memory = "a" }}\nto = ["out"]\ndo = [{{ read = "json" }}, {steps}]\n'
    (sent,) = dry_bodies(tmp_path, route, json.dumps({"rows": [{"n": 1}] * 100}).encode())
    assert sent.count("99") >= 100
    assert 100 <= sum(charged) < 1000


@pytest.mark.parametrize(("field", "sums"), [("item.n", [21] * 6), ("outer.n", [6, 12, 18, 24, 30, 36])])
def test_a_named_list_is_made_once_unless_it_uses_the_item(field: str, sums: list[int]) -> None:
    counted = Counted()
    mapping = compiled(
        counted.environment,
        top={"rows": {"each": "body.rows", "map": "row"}},
        row={"let all": {"each": "body.rows", "map": "one"}, "sum": "all[*].n.sum()"},
        one={"n": f"seen({field})"},
    )
    assert ([row["sum"] for row in mapping.apply(SCOPE)["rows"]], len(counted.calls)) == (sums, 6)


def test_a_selector_with_a_computed_value_reads_its_list_once() -> None:
    rows = [{"n": number, "next": str((number + 1) % 500)} for number in range(500)]
    program = Environment(budget=3000).compile("body.map(r, body[n=r.next].n)")
    assert program.evaluate({"body": rows}) == [*range(1, 500), 0]


def test_an_error_deep_in_named_lists_does_not_double_the_work_at_each_level() -> None:
    counted, tree, depth = Counted(), dict[str, Any](parts=[]), 8
    for _ in range(depth):
        tree = {"n": 1, "parts": [tree]}
    part = {"let parts": {"each": "item.parts", "map": "part"}, "n": "seen(item.n)", "parts": "parts"}
    mapping = compiled(counted.environment, top={"all": {"each": "body.parts", "map": "part"}}, part=part)
    with pytest.raises(MissingField, match=r"^map.part.n: item.n is missing"):
        mapping.apply({"body": tree})
    assert len(counted.calls) <= 2 * depth
