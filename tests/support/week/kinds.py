"""The kinds of source and of target, and the configuration that joins two of them."""

import json
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from support.week.judge import Lists, Row
from support.week.systems import PLACES, REFUSED_TERMS, Api, Database, Folder, Orders, System

BAD_QTY = "many"


class Source(NamedTuple):
    name: str
    split: str = ""
    """The keys of the step that splits a file. Without one, each message is a row."""
    has_once: bool = False
    has_size: bool = False

    def encode(self, rows: Sequence[Row]) -> bytes:
        if self.split:
            return "".join(",".join(row) + "\n" for row in (Row._fields, *rows)).encode()
        return json.dumps(rows[0]._asdict()).encode()


class Target(NamedTuple):
    name: str
    options: str
    """`NAME` stands for the name of the target."""
    system: Callable[[Path], System]
    overwrites: bool = False
    knows_repeats: bool = False
    """The target recognises a delivery that it has, so not even a kill may repeat a write."""
    takes_parts: bool = True
    is_chain: bool = False
    lists: Lists = ""
    fields: str = ""
    """Further fields of the map."""

    @property
    def steps(self) -> tuple[str, ...]:
        return ("create", "confirm", "shop") if self.is_chain else ("shop",)


SOURCES = (
    Source("messages"),
    Source("rows", 'split = "rows"'),
    Source("size", 'split = "rows", size = 3', has_size=True),
    Source("once", 'split = "rows", once = "{body.id}"', has_once=True),
)

_TABLE = 'sql = "sqlite:///shop.db"\ntable = "NAME"\n'
_POST = 'http = "POST http://127.0.0.1:1/NAME"\nid_header = "Idempotency-Key"'
_PUT = 'http = "PUT http://127.0.0.1:1/NAME/{body.sku}"'
TARGETS = (
    Target("insert", _TABLE, Database),
    Target("insert-id", _TABLE + 'id_column = "delivery"', partial(Database, unique="delivery"), knows_repeats=True),
    Target("upsert", _TABLE + 'upsert = "sku"', partial(Database, unique="sku"), overwrites=True),
    Target("put", _PUT, partial(Api, is_put=True), overwrites=True, takes_parts=False),
    Target("append", 'file = "out"\nname = "NAME.jsonl"\nappend = true', Folder, knows_repeats=True),
    Target("chain", _POST, Api, knows_repeats=True, takes_parts=False, is_chain=True),
    Target("chain-put", _PUT, partial(Api, is_put=True), overwrites=True, takes_parts=False, is_chain=True),
)

PAIRS = [(source, target) for source in SOURCES for target in TARGETS if target.takes_parts or not source.has_size]
"""All that `esb check` allows (E993)."""

_REPLACE, _UPSERT = _TABLE + 'replace = "all"\n', 'upsert = "sku"\n'
JOB_TARGETS = (
    Target("replace", _REPLACE, Database, overwrites=True, lists="replace"),
    Target("equal", _REPLACE + _UPSERT, partial(Database, unique="sku"), overwrites=True, lists="equal"),
    Target(
        "lines",
        _TABLE + _UPSERT + 'lines = { lines = "NAME_lines.sku" }',
        Orders,
        overwrites=True,
        fields="""lines = '[{"id": body.id}, {"id": body.id}]'""",
    ),
)
JOB_PAIRS = [
    (source, target)
    for target in JOB_TARGETS
    for source in SOURCES
    if not target.lists or (source.split and not source.has_once)
]
"""The jobs with nightly lists. They have seeds of their own, so that each seed of `PAIRS` keeps its week."""


class Settings(NamedTuple):
    """The part of the configuration that changes during a week. A lenient map mends bad data."""

    to: str = PLACES[0]
    is_lenient: bool = False
    parks_unknown: bool = False
    table: str = ""
    """A routing table, which replaces `to`."""
    has_second_route: bool = False
    """A second route chooses the targets."""
    wrong_skus: tuple[str, ...] = ()
    wrong_qty: int = 1
    """The map multiplies the quantity of `wrong_skus` by this number."""
    entrance: str = 'from = { file = "in" }'
    names: Mapping[str, str] = {}
    """The present name of each renamed route and target, by its first name."""
    was: Mapping[str, str] = {}

    def name(self, first: str) -> str:
        return self.names.get(first, first)

    def heading(self, kind: str, first: str) -> str:
        heading = f"[{kind}.{self.name(first)}]"
        return f'{heading}\nwas = "{self.was[first]}"' if first in self.was else heading


def list_names(first: str) -> list[str]:
    """All names that a route or target can get in a week."""
    return [first, *(f"{first}_v{number}" for number in range(2, 40))]


def config_text(source: Source, target: Target, settings: Settings) -> str:
    qty, terms = "body.qty", "body.terms"
    if settings.is_lenient:
        qty, terms = f"{qty} == '{BAD_QTY}' ? '1' : {qty}", f"{terms} == '{REFUSED_TERMS}' ? 'net' : {terms}"
    qty = f"int({qty})"
    if settings.wrong_skus:
        qty += f" * (body.sku in {list(settings.wrong_skus)} ? {settings.wrong_qty} : 1)"
    way = f'to = ["{settings.name(settings.to)}"]'
    if settings.table:
        way = f'cases = {{ table = "{settings.table}", on = "body.sku", otherwise = "park" }}'
    split, order = source.split, ""
    if target.is_chain and target.overwrites:  # R14: a row with faster answers would overtake
        split = split and split + ', order_by = "{body.sku}"'
        order = 'when_stuck = "skip"' + ("" if split else '\norder_by = "{body.sku}"')
    steps = ['{ read = "csv" }', f"{{ {split} }}"] if split else ['{ read = "json" }']
    targets = dict.fromkeys(PLACES, target.options)
    if target.is_chain:
        for name, more in (("create", ""), ("confirm", f", 'terms': {terms}")):
            targets[name] = _POST
            request = f"{{ {{'id': body.id{more}}} }}"
            steps.append(f'{{ enrich = "{settings.name(name)}", with = "{request}", into = "local.{name}" }}')
    if settings.has_second_route:
        heading = settings.heading("route", "second")
        order += f'\n{heading}\nfrom = {{ route = true }}\ndo = [{{ read = "json" }}]\n{way}'
        way = f'to = ["route:{settings.name("second")}"]'
    sections = "\n".join(
        f"{settings.heading('target', name)}\n{options.replace('NAME', name)}" for name, options in targets.items()
    )
    return f"""esb = 2
[defaults]
owner = "ops"
retry = "usual"
{"" if settings.parks_unknown else "safe_to_repeat = true"}
[retry.usual]
{'unknown = { as = "park" }' if settings.parks_unknown else ""}
[lookup.plants]
csv = "plants.csv"
key = "code"
value = "plant"
[map.row]
id = "body.id"
sku = "body.sku"
qty = "{qty}"
plant = 'lookup("plants", body.code)'
terms = "{terms}"
{target.fields}
{sections}
[[waive]]
code = "W954"
at = "route.{settings.name("rows")}"
reason = "the week tries what a resent file does without once"
until = 2030-12-31
{settings.heading("route", "rows")}
{settings.entrance}
do = [{", ".join(steps)}, {{ map = "row" }}, {{ write = "json" }}]
{way}
{order}
"""
