"""The generated function of a map has the results of the general ways, and needs no error for ordinary data."""

from collections.abc import Callable
from copy import deepcopy
from random import Random
from typing import Any

import pytest

from esb.config.maps.mapping import CompiledMap, MappedField
from esb.errors import ExpressionError
from esb.expressions import Environment
from esb.expressions.error_mapping import ErrorMapper
from esb.expressions.generation.codegen import ExpressionCompiler
from esb.message.guesses import Guess, noting_guesses
from esb.message.trees.item_scope import BodyScope
from esb.plugin.registry import load_plugins
from tests.support.maps import compiled

NAMES = ("a", "b", "@c", "#text", "1", "PID")
LEAVES = (None, "", " ", "x", "12", 0, 3, True)
FORMS = (
    "default({}, {})",
    'default({}, {}, "none")',
    "optional({})",
    "presence({})",
    "optional(int({}) + int({}))",
    'optional({} == "x" || {} == "12")',
    'default({} == "x" ? {} : 1, 2)',
    "optional({}.map(x, [x.a, default(x.b, {})]))",
    "default({}[0].a, {})",
    "has({}.a)",
    "optional({}[a=x].b)",
    '{} != "x"',
    "{} > 2",
    "{}.map(x, x.a)",
)


def scope_class(format: str) -> type[BodyScope]:
    load_plugins()
    return type("Scope", (BodyScope,), {"format": format})


def draw_tree(random: Random, depth: int) -> dict[str, Any]:
    return {name: draw_value(random, depth - 1) for name in (*NAMES, "A", "messages") if random.random() < 0.5}


def draw_value(random: Random, depth: int) -> Any:
    kind = random.randrange(5) if depth else 0
    if kind == 4:
        return [draw_tree(random, depth) for _ in range(random.randrange(3))]
    return random.choice(LEAVES) if kind < 2 else draw_tree(random, depth)


def draw_path(random: Random) -> str:
    return "body" + "".join(f'["{name}"]' for name in random.choices(NAMES, k=random.randint(1, 3)))


def outcome(run: Callable[[Any], Any], scope: Any) -> tuple[str, set[Guess]]:
    guesses: set[Guess] = set()
    with noting_guesses(guesses.add):
        try:
            return repr(run(scope)), guesses
        except ExpressionError as error:
            return f"{error.code} {error.place} {error.offset} {error}", guesses


@pytest.mark.slow
def test_skipping_for_an_absent_field_has_the_outcome_of_its_error(monkeypatch: pytest.MonkeyPatch) -> None:
    random = Random(2)
    texts = [form.format(draw_path(random), draw_path(random)) for form in FORMS * 5]
    texts += [f"[body].map(one, {text.replace('body', 'one')})" for text in texts]
    classes = [scope_class(format) for format in ("json", "xml", "hl7")]
    scopes = [make(body=draw_tree(random, 3), part=None) for make in classes * 15]

    def outcomes() -> list[Any]:
        environment = Environment()
        maps = [compiled(environment, one={"value": text}) for text in texts]
        return [outcome(mapping.apply, scope) for mapping in maps for scope in scopes]

    skipped = outcomes()
    monkeypatch.setattr(ExpressionCompiler, "skip", None)
    assert skipped == outcomes()


@pytest.mark.slow
def test_nested_fields_are_set_as_field_by_field_and_leave_the_message_unchanged() -> None:
    random = Random(3)
    environment = Environment()
    texts = ("body.object", "body.text", "optional(body.gone)", "body.?object", "dyn(body.?gone)", "1u", "2")
    scope = {"body": {"object": {"a": {"b": {}}, "c": 1}, "text": "x"}}
    before = deepcopy(scope)
    for _ in range(300):
        fields = []
        for role in random.choices(("field", "copy"), (9, 1), k=6):
            path = tuple(random.choices("abc", k=random.randint(role == "field", 4)))
            fields.append(MappedField(role, path, "map.one", program=environment.compile(random.choice(texts))))
        mapping = CompiledMap("one", fields, environment.functions, 1000, is_for_items=False)
        assert outcome(mapping.prepare(), scope) == outcome(mapping.apply_by_field, scope)
    assert scope == before


@pytest.mark.slow
@pytest.mark.parametrize("format", ["json", "xml"])
def test_lists_within_lists_are_mapped_as_field_by_field(format: str) -> None:
    random = Random(2)
    make = scope_class(format)
    mapping = compiled(
        Environment(),
        order={"lines": {"each": "body.a", "map": "line"}},
        line={"parts": {"each": "item.b", "map": "part"}, "note": "optional(item.a)"},
        part={"name": 'default(item.a, "")'},
    )
    for _ in range(300):
        scope = make(body=draw_tree(random, 3), part=None)
        assert outcome(mapping.apply, scope) == outcome(mapping.apply_by_field, scope)


@pytest.mark.parametrize("format", ["json", "xml", "hl7"])
def test_an_absent_list_of_an_item_has_the_outcome_of_any_absent_list(format: str) -> None:
    random = Random(4)
    make = scope_class(format)
    environment = Environment()
    of_item = compiled(environment, one={"all": {"each": "item.b.a", "map": "part"}}, part={"n": "1"})
    of_body = compiled(environment, one={"all": {"each": "body.b.a", "map": "part"}}, part={"n": "1"})
    for _ in range(100):
        tree = {"b": draw_tree(random, 2)}
        tree["b"].pop("a", None)
        scope = make(body=tree, item=tree)
        assert outcome(of_item.apply, scope)[0].replace("item.", "body.") == outcome(of_body.apply, scope)[0]


def test_an_item_without_its_list_does_not_make_the_map_run_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CompiledMap, "apply_by_field", None)
    order = {"lines": {"each": "body.lines", "map": "line"}}
    line = {"parts": {"each": "item.parts", "map": "part"}}
    mapping = compiled(Environment(), order=order, line=line, part={"n": "item"})
    made = mapping.apply({"body": {"lines": [{"parts": [1]}, {}]}})
    assert made == {"lines": [{"parts": [{"n": 1}]}, {"parts": []}]}


@pytest.mark.parametrize(
    "text", ["default(body.a.b, 1)", "default(int(body.b) + 1, body.c, 1)", "optional(body.b).orValue(1)"]
)
def test_an_expected_absence_raises_no_error(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ErrorMapper, "map_error", None)
    assert Environment().compile(text).evaluate({"body": {"a": {}}}) == 1


@pytest.mark.parametrize("depth", [10, 17, 30])
def test_a_path_through_many_lists_stays_within_the_nested_blocks_of_python(depth: int) -> None:
    tree: Any = 7
    for _ in range(depth):
        tree = {"a": [tree]}
    text = f"body.map(one, default(one{'.a[0]' * depth}, 0))"
    assert Environment().compile(text).evaluate({"body": [tree, {"a": [{}]}]}) == [7, 0]
