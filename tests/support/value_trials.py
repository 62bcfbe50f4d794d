"""Trials of expressions and writers: each gets values in many spellings, from each format."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from itertools import permutations
from random import Random
from typing import Any

from support import foreign_spellings as foreign
from support import order_expressions as orders
from support.release_trials import Series, Trial
from support.spelt_orders import READS, make_order, spell_order, write_rows

from esb.expressions.generation.value_codegen import COMPARISONS
from esb.expressions.syntax.macros import LOOP_FORMS
from esb.expressions.value_arithmetic import CEL_FUNCTIONS

CODES = ["999", "0999", "9.999", "999.999", "9.90", "9,999", "99.9.99", "09-09-09", "9E9", "A99", "99A", "AA", "9/99"]
"""Articles, positions, versions, bins and names. 9 is a digit, and A a letter."""
TYPED_NUMBERS = ["9", "9999", "-99", "9.0", "9999.0", "9.90", "99.00", "9.999", "9E+2"]
KEYS = {"0111": "a", "1.10": "b", "1": "c"}
"""The rows of the tables. Each read gets their keys as values."""
BLANKS = [None, "", " "]
LITERALS = ["100", "19.5", '"100"', '"M"', '"2026-06-01"', "true"]
PAIRS_OF_A_READ = 30
TYPES = {"text": "string", "int": "integer", "decimal": "number", "bool": "boolean"}
"""The types of `types`, and their names in a JSON Schema."""
EXPRESSIONS = [
    *(f"A {name} B" for name in (*sorted(COMPARISONS - {"in"}), *CEL_FUNCTIONS)),
    *(f"A {name} {literal}" for name in ("==", "<") for literal in LITERALS),
    *(f"A {name} {literal}" for name in ("+", "*") for literal in LITERALS[:2]),
    *(f"{name}(A)" for name in ("string", "int", "decimal", "bool", "timestamp", "size", "sha256", "has")),
    *(f"[A, B].{name}()" for name in ("sort", "min", "sum", "distinct")),
    "A in [B]", '"No " + A', "string(A) < B", "string(A) == string(B)", 'padLeft(A, 8, "0")', "round(A, 2)",
    'default(A, "none")', 'lookup("codes", A, "none")', f'translate(A, {json.dumps(KEYS)}, "none")',
]  # fmt: skip
WRITERS = ['"json"', '"xml", root = "Order"', '"csv"', '"csv", delimiter = ";", decimal = ","', '"yaml"']
TARGET = '[target.NAME]\nmemory = "NAME"\n'
CODE_TABLE = '[lookup.codes]\ncsv = "codes.csv"\nkey = "code"\nvalue = "name"\n'

Pair = tuple[Any, Any]


def draw_pairs(random: Random) -> list[Pair]:
    """Two values of each spelling, and each first value beside the plain spelling of its kind."""

    def fill(pattern: str) -> str:
        return re.sub("[9A]", lambda found: random.choice("112359" if found[0] == "9" else "BKX"), pattern)

    pairs: list[Pair] = []
    for draw, spellings in (
        (foreign.draw_number, foreign.NUMBERS),
        (foreign.draw_day, foreign.DAYS | foreign.DAYS_IN_DIGITS | foreign.MONTHS),
        (foreign.draw_clock, foreign.CLOCKS),
    ):
        for write in spellings.values():
            value = draw(random)
            one, other = ("".join(write(item)) for item in (value, draw(random)))  # without the mark of a file
            pairs += [(one, other), (one, str(value))]
    pairs += [(fill(code), fill(other)) for code in CODES for other in (code, random.choice(CODES))]
    pairs += [(Decimal(fill(number)), Decimal(fill(random.choice(TYPED_NUMBERS)))) for number in TYPED_NUMBERS]
    pairs += [(random.choice(pair), random.choice([True, False, *pair])) for pair in foreign.BOOLEANS]
    return pairs + [(blank, random.choice(pairs)[0]) for blank in BLANKS]


def route(steps: str, target: str = TARGET) -> str:
    return f'[route.NAME]\nfrom = {{ memory = "NAME" }}\ndo = [{steps}]\nto = ["NAME"]\n{target}'


def compute(read: str, expression: str) -> str:
    return route(f"""{read}, {{ set = {{ body = '{{"x": {expression}}}' }} }}, {{ write = "json" }}""")


def write_pairs(pairs: Sequence[Pair], format: str) -> dict[str, bytes]:
    """In a label a text has quotes. XML and CSV have only texts."""
    bodies = {}
    for pair in pairs:
        a, b = (str(value) if format in ("xml", "csv", "comma") and value is not None else value for value in pair)
        label = " ".join(
            str(value) if type(value) is Decimal else json.dumps(value, ensure_ascii=False) for value in (a, b)
        )
        bodies[label] = write_rows([{"a": a, "b": b}], format, Random(0))
    return bodies


def list_reads() -> Iterator[tuple[str, str, str, Mapping[str, str]]]:
    """The title, the format, the steps and the files of each way to read: without types, with `types`, with a shape."""
    for format, read in READS.items():
        yield format, format, read, {}
    yield "semicolons", "comma", READS["comma"].replace(', decimal = ","', ""), {}
    for name, in_schema in TYPES.items():
        yield f"comma, a is {name}", "comma", READS["comma"].replace(" }", f', types = {{ a = "{name}" }} }}'), {}
        row = {"type": "object", "properties": {"a": {"type": in_schema}, "b": {"type": in_schema}}}
        files = {"contracts/row@1.json": json.dumps(row)}
        yield f"csv, shape of {name}", "csv", '{ read = "csv", shape = "row@1" }', files


def pair_trials(title: str, read: str, bodies: Mapping[str, bytes]) -> Iterator[Trial]:
    for text in EXPRESSIONS:
        expression = re.sub(r"\b[AB]\b", lambda found: f"{orders.ROW}.{found[0].lower()}", text)
        yield Trial(f"{title}; {text}", compute(read, expression), bodies)
    for writer in WRITERS:
        yield Trial(f"{title}; write {writer}", route(f"{read}, {{ write = {writer} }}"), bodies)
    target = f'[target.NAME]\nhttp = "POST https://example.org/{{{orders.ROW}.a}}"\nid_header = "Idempotency-Key"\n'
    yield Trial(f"{title}; a URL with {{A}}", route(f"""{read}, {{ set = {{ "local.x" = '1' }} }}""", target), bodies)


def order_trials(format: str, bodies: Mapping[str, bytes]) -> Iterator[Trial]:
    """Up to three calls of each function, and each loop."""
    functions = [
        item
        for name, item in orders.FUNCTIONS.items()
        if name in orders.CALLS or not name.startswith(orders.OF_ONE_FORMAT)
    ]
    calls = [f"{item.name}({given})" for item in functions for given in orders.calls_of(item)[:3]]
    loops = [orders.LOOPS.get(name, f"body.rows.{name}(r, r.price > r.limit || r.rush)") for name in LOOP_FORMS]
    for text in (*calls, *loops):
        yield Trial(f"{format}; {text.replace(f'{orders.ROW}.', '')}", compute(READS[format], text), bodies)


def list_series() -> Iterator[Series]:
    """JSON and the file with a decimal comma get all pairs, and JSON all calls. Each other read gets a part of them."""
    random = Random(2)
    pairs = draw_pairs(random)
    codes = {"lookups/codes.csv": "code,name\n" + "".join(f"{key},{name}\n" for key, name in KEYS.items())}
    for title, written, read, files in list_reads():
        chosen = pairs if title in ("json", "comma") else random.sample(pairs, PAIRS_OF_A_READ)
        bodies = write_pairs([*chosen, *permutations(KEYS, 2)], written)
        yield Series(list(pair_trials(title, read, bodies)), CODE_TABLE, {**codes, **files})
    tables = {f"lookups/{name}": text for name, text in orders.FILES.items()}
    for written, read in READS.items():
        seeds = random.sample(range(100), 3)
        bodies = {f"order {seed}": spell_order(make_order(seed), written, seed) for seed in seeds}
        calls = list(order_trials(written, bodies))
        yield Series(calls if written == "json" else random.sample(calls, len(calls) // 6))
        trials = [
            Trial(f"{written}; tables, write {name}", route(f"{read}, {orders.BEFORE}, {steps}"), bodies)
            for name, steps in orders.WRITES.items()
        ]
        yield Series(trials, orders.TABLES, tables)
