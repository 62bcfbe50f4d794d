"""The files of the catalog. They depend on the configuration alone, and need neither a server nor scripts."""

import json
import re
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC
from itertools import islice
from typing import Any, Final

from msgspec import Struct

from esb.config.contracts.contract import Contract
from esb.config.contracts.export import export_contract
from esb.config.contracts.versions import VersionedContract
from esb.config.hidden_rows import hide_rows
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.tools.describe import describe_case, describe_route, describe_step
from esb.config.tools.graph import RouteLinks, build_graph
from esb.config.tools.systems import SystemMap
from esb.features.catalog.inventory import (
    RouteEntry,
    Rule,
    build_inventory,
    describe_outcome,
    list_route_rules,
    list_routes,
    list_target_rules,
    without_logins,
)
from esb.features.page.rendering import read_static_files, render
from esb.groups import group_pairs
from esb.message.shapes.json_shapes import json_shape
from esb.message.shapes.shape import Shape

BOX_WIDTH: Final = 208
BOX_HEIGHT: Final = 52
_COLUMN_PITCH: Final = 264
_ROW_PITCH: Final = 68

MAX_FIELDS: Final = 500
_LIMITS: Final = ("enum", "format", "pattern", "minimum", "maximum", "minLength", "maxLength", "minItems")

GENERATOR: Final = '<meta name="generator" content="esb catalog">'
"""Each page has this line."""
STATIC_FILES: Final = ("style.css", "catalog.css", "icon.svg")


class Box(Struct, frozen=True):
    """One box in the diagram of a route.

    `kind` is source, route, case, target or end. `to` are the names of the boxes in later columns that it leads to.
    """

    name: str
    kind: str
    title: str
    about: str = ""
    to: Sequence[str] = ()


class Picture(Struct, frozen=True):
    """The laid-out diagram of a route.

    `boxes` have the position of their upper left corner, `lines` are paths of SVG.
    """

    width: int
    height: int
    boxes: Sequence[tuple[Box, int, int]]
    lines: Sequence[str]


def lay_out(columns: Sequence[Sequence[Box]]) -> Picture:
    """Centres each column that has boxes, and connects them."""
    columns = [column for column in columns if column]
    rows = max(map(len, columns))
    boxes = [
        (box, 1 + left * _COLUMN_PITCH, 1 + (2 * row + rows - len(column)) * _ROW_PITCH // 2)
        for left, column in enumerate(columns)
        for row, box in enumerate(column)
    ]
    places = {box.name: (x, y) for box, x, y in boxes}
    lines = [_connect(x + BOX_WIDTH, y, *places[name]) for box, x, y in boxes for name in box.to]
    return Picture(
        (len(columns) - 1) * _COLUMN_PITCH + BOX_WIDTH + 2, (rows - 1) * _ROW_PITCH + BOX_HEIGHT + 2, boxes, lines
    )


def _connect(left: int, top: int, right: int, bottom: int) -> str:
    """A curve between the middles of two boxes, with the head of an arrow."""
    start = top + BOX_HEIGHT // 2
    end = bottom + BOX_HEIGHT // 2
    middle = (left + right) // 2
    return f"M{left} {start}C{middle} {start} {middle} {end} {right - 8} {end}h7m-5 -4l5 4l-5 4"


class CatalogField(Struct, frozen=True):
    """One field, with its path from the body."""

    path: str
    type: str
    is_required: bool
    rules: str
    about: str


def list_fields(schema: Any, schemas: Mapping[str, Any]) -> list[CatalogField]:
    """The first fields of a schema. `schemas` are its referenced schemas, by name."""
    shape = json_shape({**schema, "components": {"schemas": schemas}})
    return list(islice(_fields_below(shape, "", frozenset()), MAX_FIELDS))


def _fields_below(shape: Shape, path: str, above: frozenset[object]) -> Iterator[CatalogField]:
    """Yields the fields of a shape and all fields below them, with their paths.

    A type within itself is listed once.
    """
    if shape.fields in above:
        return
    for name, field in shape.fields().items():
        inner = field.shape
        place = f"{path}{'[]' * shape.is_list}.{name}".removeprefix(".")
        limits = {**({"enum": list(inner.codes)} if inner.codes else {}), **inner.limits}
        rules = "; ".join(f"{key} {_join(limits[key], ', ')}" for key in _LIMITS if key in limits)
        yield CatalogField(place, _join(limits.get("type", ""), " or "), field.least > 0, rules, field.description)
        yield from _fields_below(inner, place, above | {shape.fields})


def _join(value: Any, separator: str) -> str:
    return separator.join(map(str, value)) if isinstance(value, list) else str(value)


def page_name(kind: str, name: str) -> str:
    """The file of a route or a contract. A name with other characters gets a checksum, so that no two are the same."""
    slug = re.sub(r"[^a-z0-9_@-]", "_", name)[:100]
    return f"{kind}-{slug}.html" if slug == name else f"{kind}-{slug}-{zlib.crc32(name.encode()):08x}.html"


def registry_files(catalogs: Mapping[str, Catalog]) -> Iterator[tuple[str, bytes]]:
    """The site of several buses, given by their names: the registry, and the catalog of each in a folder."""
    folders = {name: page_name("bus", name).removesuffix(".html") + "/" for name in catalogs}
    inventory = build_inventory(
        [route for name, item in catalogs.items() for route in item.list_routes(name, among_buses=True)]
    )
    configs = {name: item.config for name, item in catalogs.items()}
    values = {"configs": configs, "folders": folders, "inventory": inventory, "page_name": page_name}
    yield "index.html", render("catalog/buses.html", now=0, zone=UTC, **values).encode()
    yield from ((name, read_static_files()[name]) for name in STATIC_FILES)
    for name, item in catalogs.items():
        yield from ((folders[name] + file, content) for file, content in item.files())


class Catalog:
    """The site of one configuration. `load_contract` gives a contract by its name."""

    def __init__(self, config: Config, load_contract: Callable[[str], Contract], system_map: SystemMap) -> None:
        self.config = config
        self._system_map = system_map
        self._load_contract = load_contract
        self._graph = graph = build_graph(config)
        self._targets = {item.name: item for item in graph.systems if item.kind.startswith("to ")}
        self._senders = group_pairs((name, route.name) for route in graph.routes for name in route.to)
        self._receivers = group_pairs(
            (name, route.name) for route in graph.routes for name in dict.fromkeys(route.sources)
        )

    def list_routes(self, bus: str, *, among_buses: bool = False) -> list[RouteEntry]:
        """Returns the entries of its routes under the name `bus`.

        `among_buses` is set for a catalog of several buses.
        """
        return list_routes(bus, self.config, self._load_contract, self._system_map, among_buses=among_buses)

    def files(self) -> Iterator[tuple[str, bytes]]:
        """Each file with its name. Raises ConfigError for a contract that cannot be read."""
        owners = sorted({*self._graph.owners, *(item.owner for item in self._graph.systems if item.owner)})
        inventory = build_inventory(self.list_routes(self.config.bus.name))
        ends = {"senders": self._senders, "receivers": self._receivers, "system_map": self._system_map}
        yield "index.html", self._render("index", **ends, owners=owners, inventory=inventory, folders={})
        for links in self._graph.routes:
            yield page_name("route", links.name), self._render_route(links)
        for name, routes in self._graph.contracts.items():
            versions = _describe_versions(self._load_contract(name))
            page = self._render("contract", name=name, routes=routes, versions=versions, max_fields=MAX_FIELDS)
            yield page_name("contract", name), page
        for name in STATIC_FILES:
            yield name, read_static_files()[name]

    def _render(self, template: str, **values: Any) -> bytes:
        shared = {"config": self.config, "graph": self._graph, "page_name": page_name, "clean": without_logins}
        return render(f"catalog/{template}.html", now=0, zone=UTC, **shared, **values).encode()

    def _render_route(self, links: RouteLinks) -> bytes:
        config = self.config
        route = hide_rows(config, config.routes[links.name])
        specs = [config.targets[name] for name in links.to if name in config.targets]
        return self._render(
            "route",
            route=route,
            links=links,
            picture=self._draw(route, links),
            box_size=(BOX_WIDTH, BOX_HEIGHT),
            callers=self._senders.get(f"route:{route.name}", ()),
            next_routes=RouteGraph(config.routes).following(route.name),
            always=describe_route(route)["to"],
            steps=[describe_step(step) for step in route.do],
            cases=[
                (case, describe_case(case), case.outcome and describe_outcome(case.outcome)) for case in route.cases
            ],
            rules=list(list_route_rules(route)),
            targets=[(self._targets[spec.name], self._list_rules(route, spec)) for spec in specs],
        )

    def _list_rules(self, route: RouteSpec, target: TargetSpec) -> list[Rule]:
        policy = self.config.retry[route.retry or target.retry]
        return list(list_target_rules(target, policy))

    def _draw(self, route: RouteSpec, links: RouteLinks) -> Picture:
        callers = [f"route {name}" for name in self._senders.get(f"route:{route.name}", ())]
        feeders = [
            without_logins(text).replace("topic:", "topic ").partition(" ") for text in (*links.sources, *callers)
        ]
        sources = [Box(f"from {n}", "source", kind, about, ["route"]) for n, (kind, _, about) in enumerate(feeders)]
        cases = [
            Box(
                f"case {case.name}",
                "case",
                case.name,
                without_logins(case.when or "otherwise"),
                _ends([to.name for to in case.to]) if case.outcome is None else [f"end {case.outcome.kind}"],
            )
            for case in route.cases
        ]
        always = {to.name for to in route.to}
        by_case = {to.name for case in route.cases for to in case.to}
        direct = _ends([name for name in links.to if name in always or name not in by_case])
        if cases and direct:  # a line from the route would cross the cases
            cases.append(Box("always", "case", "in any case", "", direct))
        steps = ", ".join(step.component.name for step in route.do)
        centre = Box("route", "route", route.name, steps, [case.name for case in cases] or direct)
        used = dict.fromkeys(name for box in cases or [centre] for name in box.to)  # in this order few lines cross
        return lay_out([sources, [centre], cases, [self._draw_end(name) for name in used]])

    def _draw_end(self, box: str) -> Box:
        kind, _, name = box.partition(" ")
        if kind == "end":
            return Box(box, "end", name)
        about = without_logins(self._targets[name].about) if name in self._targets else ""
        return Box(box, "target", name, about.rpartition("://")[2])


def _ends(names: Sequence[str]) -> list[str]:
    return [f"to {name}" for name in dict.fromkeys(names)]


def _describe_versions(contract: Contract) -> list[Mapping[str, Any]]:
    """The fields and the definition of each version. The export leaves out code lists, which may be confidential."""
    if isinstance(contract, VersionedContract):
        return [item for version in contract.versions for item in _describe_versions(version.contract)]
    schema, schemas = export_contract(contract)
    if contract.checks_xml:
        text = contract.files[0].read_bytes().decode("utf-8-sig", "replace")
    else:
        text = json.dumps(
            {"schema": schema, **schemas} if schemas else schema, indent=2, ensure_ascii=False, default=str
        )
    return [{"name": contract.name, "fields": list_fields(schema, schemas), "text": text}]
