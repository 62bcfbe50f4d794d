"""A text with a type behaves as the plain text wherever its type has no meaning."""

import copy
import pickle
from contextlib import suppress
from datetime import UTC
from decimal import Decimal
from itertools import product

import pytest
from support.open_codecs import opened

from esb import MessageError
from esb.expressions import Environment, ExpressionProblems
from esb.expressions.generation.value_codegen import COMPARISONS
from esb.expressions.syntax.macros import LOOP_FORMS
from esb.expressions.value_arithmetic import CEL_FUNCTIONS
from esb.message.bodies.comparison import compare_trees
from esb.message.bodies.diff import changed_values
from esb.message.message import Headers, Message, MessageScope
from esb.message.trees.tree import copy_tree
from esb.message.values.typed_values import (
    DeclaredText,
    TimeText,
    TypedText,
    decimal_mark_of,
    may_repeat,
    plain_tree,
    with_decimal_mark,
    with_repeat,
)
from esb.message.values.written_values import refuse_misread_numbers
from esb.plugin.registry import load_plugins
from esb.testing.plugin_checks.examples import Example

REGISTRY = load_plugins()
ENVIRONMENT = Environment(REGISTRY.functions)
BODY = {
    "word": "ab, c", "whole": "2", "number": "12.5", "day": "2026-03-01", "truth": "true", "blank": " ", "form": "%Y",
    "texts": ["b", "a", "b"], "numbers": ["10.5", "9.5"], "element": {"@unit": "kg", "#text": "3"}, "map": {"a": "b"},
    "count": 1,
}  # fmt: skip
FIELDS = [f"body.{name}" for name in BODY]


def typed(tree, make=TypedText):
    if isinstance(tree, dict):
        return {key: typed(value, make) for key, value in tree.items()}
    if isinstance(tree, list):
        return [typed(value, make) for value in tree]
    return make(tree) if isinstance(tree, str) else tree


def with_own_type(text):
    """The type that says no more than the letters."""
    if text == BODY["day"]:
        return TimeText(text)
    return DeclaredText(text) if text in ("ab, c", "a", "b", "%Y") else TypedText(text)


def message_of(body):
    return Message(uid="1", route="r", accepted_at=1.8e9, body=body, raw=b"", headers=Headers(), format="json")


MESSAGES = [message_of(body) for body in (BODY, typed(BODY, with_own_type))]


def outcome(program, message):
    try:
        return repr(program.evaluate(MessageScope(message, {}, UTC)))
    except MessageError as error:
        return error.code


def differing(texts):
    found = []
    for text in texts:
        try:
            program = ENVIRONMENT.compile(text)
        except ExpressionProblems:
            continue
        plain, marked = (outcome(program, message) for message in MESSAGES)
        is_declared_order = plain == "M770"  # a declared text is ordered by its letters beside any other text
        found += [] if plain == marked or is_declared_order else [(text, plain, marked)]
    return found


@pytest.mark.slow
@pytest.mark.parametrize("name", ENVIRONMENT.functions)
@pytest.mark.soak(ci_step=4)
def test_a_function_takes_a_typed_text(name):
    function = ENVIRONMENT.functions[name]
    if function.has_key:
        calls = [f"{field}, x, x" for field in FIELDS]
    else:
        calls = [
            ", ".join([first, *[other] * (count - 1)])
            for count in filter(function.accepts_count, (1, 2, 3))
            for first, other in product(FIELDS, ["body.word", "body.whole", "body.form", "body.map"][: count**2])
        ]
    assert differing([f"{name}({call})" for call in calls]) == []


@pytest.mark.slow
@pytest.mark.parametrize("operator", [*sorted(COMPARISONS), *CEL_FUNCTIONS])
def test_an_operator_takes_a_typed_text(operator):
    literals = ["2", '"ab, c"', '"2026-03-01"', "true", '["2", "a"]']
    pairs = [*product(FIELDS, [*FIELDS[:4], "body.texts", "body.map", *literals])]
    assert differing([f"{left} {operator} {right}" for left, right in pairs]) == []


@pytest.mark.slow
def test_paths_loops_and_conditions_take_a_typed_text():
    forms = [
        "-X", "!X", "X ? 1 : 2", "has(X)", "default(X, 1)", "optional(X)", "presence(X)", "body.map[X]", "X[0]", "X.a",
        "body.texts[X]", "{X: 1}", "X[*]", "X.?a", *(f"X.{name}(x, x == x)" for name in LOOP_FORMS),
    ]  # fmt: skip
    assert differing(form.replace("X", field) for form, field in product(forms, FIELDS)) == []


NUMBER_FORMS = [
    *map(" ".join, product(["X"], [*sorted(COMPARISONS - {"in"}), *CEL_FUNCTIONS], ["2", "1.25", "body.one"])),
    "-X", "X in [1.25]", 'X in ["1.25"]', '"%.1f".format([X])', 'formatNumber(X, "0.0")', 'translate(X, {"1.25": 1}, 0)',
    "[X, body.one].sortBy(x, x)[0] == body.one", "[X, body.one].sort()[0] == body.one", "max([X, body.one]) == body.one",
    '[X, "1.25"].distinct().size()', '[X, "1.25"].groupBy(x, x).size()', '{"1.25": 1}[X]',
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("mark", [",", "?"])
def test_nothing_takes_the_point_of_thousands_for_a_decimal_point(mark):
    """The message is JSON, so only the text itself has the mark."""
    names = sorted(ENVIRONMENT.functions.keys() - {"size", "length", "math.sign"})  # letters, and a type
    calls = [f"{name}({given})" for name, given in product(names, ("X", "X, 1", "[X]", "[X, 2]"))]
    bodies = [{"n": n, "one": "2"} for n in (with_decimal_mark("1.250", mark), Decimal("1.250"), 1250)]
    misread = []
    for text in (*NUMBER_FORMS, *calls):
        with suppress(ExpressionProblems):
            program = ENVIRONMENT.compile(text.replace("X", "body.n"))
            found, of_fraction, of_thousands = (outcome(program, message_of(body)) for body in bodies)
            is_text = "'" in found.replace("Decimal('", "").replace("')", "") and "format" not in text
            misread += [text] if found == of_fraction != of_thousands and not is_text and found[0] != "M" else []
    assert misread == []


@pytest.mark.parametrize("text", ['string(addDays("2026-01-01", body.n))', 'repeat("a", body.n)'])
def test_a_count_is_read_by_its_decimal_mark(text):
    program = ENVIRONMENT.compile(text)
    marked, number = (outcome(program, message_of({"n": n})) for n in (with_decimal_mark("1.000", ","), 1000))
    assert marked == number != outcome(program, message_of({"n": 1}))


@pytest.mark.slow
@pytest.mark.parametrize("name", REGISTRY.names("codec"))
def test_a_codec_writes_a_typed_text(name, tmp_path):
    component = REGISTRY.get("codec", name)
    for file, content in component.sample.files.items():
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).write_bytes(content.encode() if isinstance(content, str) else content)
    options = Example(component).change(component.sample.options).options
    codec = opened(
        component, tmp_path, **{key: value for key, value in options.items() if key not in ("read", "write")}
    )
    read = codec.decode(component.sample.body)
    for memory in (None, read.memory) if component.sample.writes else ():
        written = [codec.encode(tree, memory) for tree in (copy_tree(read.tree), with_repeats(typed(read.tree)))]
        assert codec.decode(written[0]).tree == codec.decode(written[1]).tree


def with_repeats(tree):
    if isinstance(tree, dict):
        return with_repeat({key: with_repeats(value) for key, value in tree.items()}, False)
    return [*map(with_repeats, tree)] if isinstance(tree, list) else tree


def test_a_typed_text_is_no_difference():
    assert list(changed_values(BODY, typed(BODY))) == []
    assert compare_trees(BODY, typed(BODY)) == []


@pytest.mark.parametrize("copied", [copy_tree, copy.deepcopy, lambda tree: pickle.loads(pickle.dumps(tree))])
def test_a_copy_keeps_the_types(copied):
    element = with_repeat({"code": with_repeat(DeclaredText("1.10"), False), "n": with_decimal_mark("1,5", ",")}, True)
    made = copied([element])[0]
    assert (may_repeat(made), may_repeat(made["code"]), may_repeat(made["n"])) == (True, False, None)
    assert (type(made), type(made["code"]), decimal_mark_of(made["n"])) == (dict, DeclaredText, ",")
    assert {type(text) for pair in plain_tree(made).items() for text in pair} == {str}


@pytest.mark.parametrize("text", ["1.250", " -12.500 ", "999.000-"])
def test_the_first_text_with_thousands_of_a_process_is_refused(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.message.values.typed_values._CommaText.has_made_thousands", False)
    refuse_misread_numbers(with_decimal_mark(["1.250,00", "15.01.2026", "0.125"], ","))
    with pytest.raises(MessageError, match=r"body\.rows\[1\] has the point of thousands"):
        refuse_misread_numbers(with_decimal_mark({"rows": ["1,5", text]}, ","))
