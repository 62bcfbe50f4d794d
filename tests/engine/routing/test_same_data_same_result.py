"""One order goes through each format and spelling, and then through each operator, function, table, key and writer, on
a bus outside UTC. The results agree, or there is a refusal."""

import asyncio
import json
from functools import cache
from itertools import product

import pytest
from support.order_expressions import (
    BEFORE,
    CALLS,
    FILES,
    FUNCTIONS,
    LOOPS,
    NOTE,
    NUMBERS,
    OF_ONE_FORMAT,
    ROW,
    TABLES,
    TEXTS,
    TIMES,
    WRITES,
    calls_of,
)
from support.spelt_orders import READS, ZONE, make_order, spell_order

from esb.clock import SystemClock
from esb.config.loader import load
from esb.config.sections.expressions import build_environment
from esb.dry_run.replan import open_replanner
from esb.engine.routing.component_services import BusServices
from esb.engine.store.records import NewBody
from esb.errors import MessageError
from esb.expressions import ExpressionProblems
from esb.expressions.generation.value_codegen import COMPARISONS
from esb.expressions.syntax.macros import LOOP_FORMS
from esb.expressions.value_arithmetic import CEL_FUNCTIONS
from esb.expressions.values import Optional
from esb.message.message import Headers, Message, MessageScope
from esb.message.values.value_rules import key_of
from esb.plugin.registry import load_plugins
from esb.plugin.watchdog import Watchdog

REGISTRY = load_plugins()
SEEDS = range(6)
HEAD = f'esb = 2\n[bus]\ntime_zone = "{ZONE}"\n[defaults]\nowner = "team@example.org"\n'
REFUSED = sentinel("REFUSED")


def message_of(data, route="r"):
    return Message(
        uid="0197713f-2f60-7a3c-9b1e-5d0c2f8e4a71",
        route=route,
        accepted_at=1.8e9,
        body=data,
        raw=data,
        headers=Headers(),
    )


@cache
def documents():
    """Each order with all its spellings."""
    return [
        [(format, spell_order(make_order(seed), format, turn)) for format in READS for turn in range(2)]
        for seed in SEEDS
    ]


def route(name, format, steps, more="", to='to = ["out"]\n'):
    return (
        f'[route.{name}-{format}]\nfrom = {{ memory = "{name}-{format}" }}\ndo = [{READS[format]}, {steps}]\n{to}{more}'
    )


# -- operators and functions


@pytest.fixture(scope="module", params=[2, pytest.param(len(SEEDS), marks=pytest.mark.soak)])
def bus(request, tmp_path_factory):
    """The environment of a bus, and the scopes of all spellings of so many orders."""
    folder = tmp_path_factory.mktemp("bus")
    (folder / "routes.toml").write_text(HEAD)
    config = load(folder / "routes.toml", REGISTRY)
    orders = documents()[: request.param]

    async def read():
        async with BusServices(config, REGISTRY, SystemClock()) as services:
            return [[scope_of(services, format, data) for format, data in spellings] for spellings in orders]

    return build_environment(config, REGISTRY), asyncio.run(read())


def scope_of(services, format, data):
    name, options = ("csv", {"delimiter": ";", "decimal": ","}) if format == "comma" else (format, {})
    codec = services.codec(name, options)
    tree = codec.decode(data).tree
    message = message_of(data).with_(body=tree.get("Order", tree), format=name, codec=codec)
    return MessageScope(message, {}, services.zone)


def plain(value, mark):
    """A copied value keeps its spelling, so results are compared by their keys."""
    if type(value) is Optional:
        return plain(value.value, mark)
    if isinstance(value, list):
        return [plain(item, mark) for item in value]
    if isinstance(value, dict) and "#text" not in value and "@xsi:nil" not in value:
        return {plain(key, mark): found for key, item in value.items() if (found := plain(item, mark))}
    return key_of(value, mark)


def outcome(program, scope):
    try:
        return plain(program.evaluate(scope), scope.decimal_mark)
    except MessageError:
        return REFUSED


def check_agreement(bus, text, *, with_blanks=True):
    """Returns whether the expression has given a result. Only a field without a value may be refused in one spelling and
    not in another. A function of texts sees the letters of a blank, so it is tried without `with_blanks`."""
    environment, orders = bus
    try:
        program = environment.compile(text)
    except ExpressionProblems:
        return False
    has_result = False
    for spellings in orders:
        scopes = [
            scope for scope in spellings if with_blanks or "note" not in text or "'note': ' '" not in str(scope["body"])
        ]
        outcomes = [outcome(program, scope) for scope in scopes]
        results = [found for found in outcomes if found is not REFUSED]
        counted = results if "note" in text else outcomes
        different = [
            (scope["body"], found)
            for scope, found in zip(scopes, outcomes, strict=True)
            if found in counted and found != counted[0]
        ]
        assert not different, f"{text} gives {counted[0]!r}, but {different[0][1]!r} for {different[0][0]}"
        has_result |= bool(results)
    return has_result


@pytest.mark.slow
@pytest.mark.parametrize("operator", sorted(COMPARISONS))
def test_a_comparison_does_not_depend_on_the_spelling(bus, operator):
    groups = [[*NUMBERS, '"100"'], TEXTS[:2] + TEXTS[3:4], [*TIMES, '"2026-10-21"']]
    groups += (
        [[f"{ROW}.rush", "true", "false"], [f"{ROW}.zip", '"10115"', "10115"]]
        if "=" in operator[0] or operator in ("!=", "in")
        else []
    )
    for group in groups:
        pairs = [pair for pair in product([*group, NOTE, '""'], repeat=2) if ROW in "".join(pair)]
        texts = [f"{left} in [{right}]" if operator == "in" else f"{left} {operator} {right}" for left, right in pairs]
        assert sum(check_agreement(bus, text) for text in texts) > len(texts) / 2


@pytest.mark.slow
@pytest.mark.parametrize("operator", CEL_FUNCTIONS)
def test_a_calculation_does_not_depend_on_the_spelling(bus, operator):
    for left, right in product(NUMBERS, repeat=2):
        if ROW in left + right and not (operator == "+" and left.startswith(ROW) and right.startswith(ROW)):
            assert check_agreement(bus, f"{left} {operator} {right}"), (left, right)
            assert check_agreement(bus, f"default({NOTE} {operator} {right}, -{left})")
    for time in TIMES[:2] if operator in "+-" else ():
        assert check_agreement(bus, f'{time} {operator} duration("336h")')
        assert check_agreement(bus, f"{time} - {TIMES[0]}")


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in FUNCTIONS if name in CALLS or not name.startswith(OF_ONE_FORMAT)])
def test_a_function_does_not_depend_on_the_spelling(bus, name):
    """A new function is called with fields of the types that it declares. If it refuses all, add it to CALLS."""
    takes_texts = name not in CALLS and "string" in "".join(FUNCTIONS[name].argument_types)
    results = [
        check_agreement(bus, f"{name}({given})", with_blanks=not takes_texts) for given in calls_of(FUNCTIONS[name])
    ]
    assert any(results)


@pytest.mark.parametrize("name", LOOP_FORMS)
def test_a_loop_does_not_depend_on_the_spelling_or_the_number_of_lines(bus, name):
    assert check_agreement(bus, LOOPS.get(name, f"body.rows.{name}(r, r.price > r.limit || r.rush)"))


# -- tables, keys and writers

KEYS = (
    f"""once = "{{{ROW}.plant}}/{{{ROW}.price}}"\nkeys = {{ plant = "{{{ROW}.plant}}", code = "{{{ROW}.code}}" }}\n"""
)


def planned(planner, data):
    plan = planner.plan(message_of(data, planner.spec.name), NewBody(data=data, size=len(data)))
    assert plan.message.state == "open", (plan.message.reason, data)
    sent = [(one.target, one.order_key, one.body and one.body.data) for one in plan.message.deliveries]
    return sent, plan.key and plan.key.text, json.dumps(plan.message.keys, sort_keys=True)


async def results_of(folder, routes, orders=None):
    """For each order the set of the results of its spellings."""
    (folder / "lookups").mkdir()
    for name, text in FILES.items():
        (folder / "lookups" / name).write_text(text)
    (folder / "routes.toml").write_text(HEAD + TABLES + "".join(routes))
    async with open_replanner(load(folder / "routes.toml", REGISTRY), REGISTRY, SystemClock(), Watchdog(5.0)) as rerun:
        return [
            {repr(planned(rerun.planners[f"r-{format}"], data)) for format, data in spellings}
            for spellings in documents()[:orders]
        ]


@pytest.mark.slow
@pytest.mark.parametrize("writer", WRITES)
@pytest.mark.parametrize("orders", [2, pytest.param(len(SEEDS), marks=pytest.mark.soak)])
async def test_tables_and_a_writer_give_the_same_bytes_for_each_spelling(tmp_path, writer, orders):
    results = await results_of(
        tmp_path, [route("r", format, f"{BEFORE}, {WRITES[writer]}") for format in READS], orders
    )
    assert [len(found) for found in results] == [1] * orders, max(results, key=len)
    assert len(set.union(*results)) == orders


@pytest.mark.slow
async def test_keys_and_a_routing_table_are_the_same_for_each_spelling(tmp_path):
    cases = 'cases = { table = "routing.csv", on = "local.plant" }\n'
    routes = [
        route(
            "r",
            format,
            f"{BEFORE}, {WRITES['json']}",
            KEYS.replace("body", "body.Order" if format == "xml" else "body"),
            cases,
        )
        for format in READS
    ]
    results = await results_of(tmp_path, routes)
    assert [len(found) for found in results] == [1] * len(SEEDS), max(results, key=len)
    assert {"'out'" in min(found) for found in results} == {True, False}


@pytest.mark.parametrize(
    "value", ["item.price * var.rate", "decimal(string(item.price * 1.5))", "item.price * item.many"]
)
async def test_the_decimal_comma_of_a_file_is_not_used_for_other_texts(tmp_path, value):
    maps = f"""[var]\nrate = "1.075"\n[target.out]\nmemory = "out"\n[map.line]\nx = '{value}'\n"""
    steps = """{ map = "line", each = 'body.rows' }, { write = "json" }"""
    (tmp_path / "routes.toml").write_text(HEAD + maps + route("r", "comma", steps))
    data = b"price;many\n4,50;1.000\n"
    async with open_replanner(
        load(tmp_path / "routes.toml", REGISTRY), REGISTRY, SystemClock(), Watchdog(5.0)
    ) as rerun:
        plan = rerun.planners["r-comma"].plan(message_of(data), NewBody(data=data, size=len(data)))
    is_refused = "many" not in value
    assert ("is not from the file" in (plan.message.reason or ""), bool(plan.message.deliveries)) == (
        is_refused,
        not is_refused,
    )
