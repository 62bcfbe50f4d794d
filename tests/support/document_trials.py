"""Configurations that convert whole documents, with their messages: generated ones, and the public files."""

import re
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from typing import Any

import pytest
from lxml import etree
from support import trade_documents as trade
from support.altered_documents import DAYS, NUMBERS, ODD_VALUES, TEXTS, alter_csv, alter_json, alter_text, alter_xml
from support.paths import CORPORA, ROOT, SCHEMAS, SUPPORT
from support.release_trials import HEAD
from support.value_trials import TARGET, compute, route

MAPPING = SCHEMAS.parent
BENCHMARK_MAPS = ROOT / "benchmarks" / "peers" / "routes" / "documents"
READ_XML = '{ read = "xml" }'
READ_JSON = '{ read = "json" }'
WRITE_JSON = '{ write = "json" }'
NAMESPACES = ", ".join(f'{prefix or "default"} = "{uri}"' for prefix, uri in trade.NAMESPACES.items())
ANY_XML = [
    f"{READ_XML}, {WRITE_JSON}",
    f'{{ read = "xml", prefixes = true }}, {WRITE_JSON}',
    f'{{ read = "xml", mode = "jsonml" }}, {WRITE_JSON}',
    f'{READ_XML}, {{ write = "xml", indent = 2 }}',
    f'{READ_XML}, {WRITE_JSON}, {READ_JSON}, {{ write = "xml", nulls = "nil" }}',
]
XML_OPTIONS = [
    "declaration = false",
    'indent = 2, nulls = "nil"',
    'empty = "long", nulls = "empty", encoding = "iso-8859-1"',
    'nulls = "omit", cdata = ["Order.CustomerReference"]',
]
DATE_FORMATS = [
    "%d.%m.%Y", "%Y-%m-%d", "%Y%m%d", "%m/%d/%Y", "%d%m%y", "%y%m%d", "%-d.%-m.%Y", "%e.%m.%Y", "%d.%m.%1930y", "%F",
    "%d-%b-%y", "%d. %B %Y", "%a, %d %b %Y", "%A, %B %-d, %Y", "%Y%j", "%G-W%V-%u", "%Y年%m月%d日", "{%d} (%m) %%%Y",
]  # fmt: skip
TIME_FORMATS = [" %H:%M", "%H%M%S", "T%T%z", "T%T%:z", "T%TZ", " %T.%f", " %T,%3f", " %I:%M %p", " %H:%M %Z", " %-H.%M"]
DATE_ARGUMENTS = ["", "", "", ', "UTC"', ', "America/New_York"', ', "+09:00"', ', "de"', ', "Asia/Tokyo", "fr"']
NUMBER_FORMATS = ["0", "0.00", "#,##0.00", "#,##0", "#.##", "000000", "0.0##", "000.0#;000.0#-", "0.00;(0.00)", "0.0 %"]
NUMBER_MARKS = ["", ', ","', ', ".", " "']
NUMBER_CALLS = [
    *(f'formatNumber(body.a, "{pattern}"{marks})' for pattern in NUMBER_FORMATS for marks in NUMBER_MARKS),
    *(f'"{pattern}".format([body.a])' for pattern in ("%d", "%06d", "%.2f", "%+9.3f", "%e", "%s")),
    "decimal(body.a)", 'decimal(body.a, ",")', 'decimal(body.a, ".")', "int(body.a)", "double(body.a)", "round(body.a)",
    "round(body.a, 2)", "round(decimal(body.a) * decimal(body.a), 2)", "string(decimal(body.a))",
]  # fmt: skip
WRONG_CALLS = [
    *(f'{name}(body.a, "{text}")' for name in ("date", "formatDate") for text in ("%Q", "%", "", "dd.MM.yyyy", "%d.%M.%Y")),
    *(f'formatNumber(body.a, "{text}")' for text in ("", "0.0.0", "#.##0,00", "x")),
    'date(body.a, "%F", "Mars/Base")', 'date(body.a, "%d %d")', 'decimal(body.a, ";")',
]  # fmt: skip
ABSENT_CALLS = [
    "item.Note", "optional(item.Note)", 'default(item.Note, "")', 'has(item.Note) ? item.Note : "none"',
    'default(body.Order.Line[0].Note, "")', "optional(item.Note.Text)",
]  # fmt: skip
ALTERATIONS = {".xml": alter_xml, ".json": alter_json}


@dataclass(frozen=True)
class Project:
    """A configuration without its line `esb`, the folders whose files lie beside it, and the messages of each route."""

    sections: str
    bodies: Mapping[str, Sequence[bytes]]
    folders: Sequence[Path] = ()
    schema: Path | None = None
    """A published XML Schema, which becomes the contract `public@1`."""


@dataclass(frozen=True)
class Draw:
    """Draws a `share` of all routes and messages."""

    random: Random
    share: float

    def choose(self, items: Sequence[Any]) -> list[Any]:
        return self.random.sample(items, max(1, round(len(items) * self.share)))

    def documents(self, write: Callable[[int, int], bytes], alter: Callable[[bytes, Random], bytes]) -> list[bytes]:
        """`write` takes a seed and a number of lines. Regular documents come first, so that a reader learns them."""
        regular = [write(self.random.randrange(10**6), lines) for lines in (2, 3, 1, 2, 3)]
        return self.add_altered(regular, alter, 60)

    def add_altered(self, bodies: list[bytes], alter: Callable[[bytes, Random], bytes], count: int) -> list[bytes]:
        return bodies + [alter(self.random.choice(bodies), self.random) for _ in range(round(count * self.share))]


def write_project(project: Project, folder: Path) -> None:
    for source in project.folders:
        shutil.copytree(source, folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.toml"))
    (folder / "routes.toml").write_text(f"esb = 2\n{project.sections}")
    if project.schema:
        location = project.schema.relative_to(SCHEMAS)
        shutil.copytree(SCHEMAS / location.parts[0], folder / "contracts" / location.parts[0])
        namespace = etree.parse(project.schema).getroot().get("targetNamespace")
        (folder / "contracts" / "public@1.xsd").write_text(
            f'<schema xmlns="http://www.w3.org/2001/XMLSchema" targetNamespace="{namespace}">'
            f'<include schemaLocation="{location}"/></schema>'
        )


def join_routes(routes: Iterable[tuple[str, Sequence[bytes]]], maps: str = "") -> Project:
    """Each route comes with its messages, and gets a name for `NAME`."""
    sections = HEAD + maps
    bodies = {}
    for number, (text, messages) in enumerate(routes):
        sections += text.replace("NAME", f"t{number}")
        bodies[f"t{number}"] = messages
    return Project(sections, bodies, (BENCHMARK_MAPS, SUPPORT / "trade_schemas"))


def accepting(contract: str) -> str:
    return f'{TARGET}accepts = "{contract}"\n'


def declare_namespaces(bodies: Iterable[bytes]) -> str:
    """The section that gives each namespace of these documents a prefix."""
    uris = {uri.decode() for body in bodies for uri in re.findall(rb'xmlns[:\w]*="([^"]+)"', body)}
    return "[namespaces]\n" + "".join(f'n{number} = "{uri}"\n' for number, uri in enumerate(sorted(uris)))


def from_xml(draw: Draw) -> Iterator[Project]:
    def write(seed: int, lines: int) -> bytes:
        return trade.write_full_order(trade.draw_order(seed, lines))

    lists = '{ read = "xml", arrays = ["Order.OrderLine"] }'
    mapped = f'{{ map = "order", attributes = false }}, {WRITE_JSON}'
    types = '"Order.IssueDate" = "date", "Order.OrderLine.LineItem.Quantity" = "decimal"'
    steps = [
        *ANY_XML,
        f"{lists}, {mapped}",
        f'{READ_XML}, {{ map = "order" }}, {WRITE_JSON}',
        f'{lists}, {{ check = "order@1" }}, {mapped}',
        f'{{ read = "xml", shape = "order@1" }}, {WRITE_JSON}',
        f'{{ read = "xml", arrays = ["Order.Note[*]"], types = {{ {types} }} }}, {WRITE_JSON}',
        f'{READ_XML}, {{ split = "body.Order.OrderLine" }}, {WRITE_JSON}',
        f"""{READ_XML}, {{ set = {{ "body.Order.Note" = 'body.Order.ID' }} }}, {{ write = "xml" }}""",
    ]
    routes = [
        *map(route, steps),
        route(f"{lists}, {mapped}", f'order_by = "{{body.Order.CustomerReference}}"\n{TARGET}'),
        route(f'{READ_XML}, {{ write = "xml" }}', accepting("order@1")),
    ]
    maps = (BENCHMARK_MAPS / "order_to_json.toml").read_text() + declare_namespaces([write(0, 1)])
    yield join_routes([(text, draw.documents(write, alter_xml)) for text in routes], maps)


def absent_fields(draw: Draw) -> Iterator[Project]:
    """A sender has a field for a long time, renames it, and then sends anything. Its XML has no prefixes."""
    xml = '<Order><Line a="1"><Id>1</Id><Note>x</Note></Line><Line><Id>2</Id><Note>y</Note></Line></Order>'
    json = '{"Order": {"Line": [{"Id": 1, "Note": "x"}, {"Id": 2, "Note": "y"}]}}'
    routes = []
    for read, text, alter in ((READ_XML, xml, alter_xml), (READ_JSON, json, alter_json)):
        renamed = [text.replace("Note", name).encode() for name in ["Note"] * 21 + ["Remark"] * 6 + ["NOTE"]]
        renamed.append(text.replace("Line", "Row").encode())
        condition = f"""{read}, {{ keep = 'body.Order.Line[0].Note > "a"', reason = "no note" }}, {WRITE_JSON}"""
        routes.append((route(condition), renamed))
        for expression in draw.choose(ABSENT_CALLS):
            maps = f"[map.NAME]\nid = 'item.Id'\nnote = '{expression}'\n"
            steps = f"""{read}, {{ map = "NAME", each = 'body.Order.Line' }}, {WRITE_JSON}"""
            routes.append((route(steps) + maps, renamed + draw.add_altered([text.encode()], alter, 40)))
    yield join_routes(routes)


def list_xml_writers(steps: str, options: str) -> list[str]:
    """Routes that end with XML: plain, with `order`, and with `accepts`."""
    write = f'write = "xml", {options}'
    return [
        route(f"{steps}, {{ {write}, namespaces = {{ {NAMESPACES} }} }}"),
        route(f'{steps}, {{ {write}, namespaces = {{ {NAMESPACES} }}, order = "order@1" }}'),
        route(f"{steps}, {{ {write}, namespaces = {{ {NAMESPACES} }} }}", accepting("order@1")),
        route(f"{steps}, {{ {write} }}", accepting("order@1")),
    ]


def mapped_to_xml(draw: Draw) -> Iterator[Project]:
    def write(seed: int, lines: int) -> bytes:
        return trade.write_json(trade.draw_order(seed, lines))

    prefixed = (BENCHMARK_MAPS / "order_to_xml.toml").read_text()
    bare = re.sub("c[ab]c:", "", prefixed)
    routes = list_xml_writers(f'{READ_JSON}, {{ map = "out" }}', "indent = 0")
    yield join_routes([(text, draw.documents(write, alter_json)) for text in routes[:-1]], prefixed)
    yield join_routes([(text, draw.documents(write, alter_json)) for text in routes], bare)


def unmapped_to_xml(draw: Draw) -> Iterator[Project]:
    def write(seed: int, lines: int) -> bytes:
        return shuffle_as_json(trade.write_full_order(trade.draw_order(seed, lines)), draw.random)

    routes = [text for options in draw.choose(XML_OPTIONS) for text in list_xml_writers(READ_JSON, options)]
    yield join_routes((text, draw.documents(write, alter_json)) for text in routes)


def shuffle_as_json(body: bytes, random: Random) -> bytes:
    """An XML document as JSON, without its namespaces, and with its fields in any order."""

    def convert(element: trade.Element) -> Any:
        fields = {f"@{name}": value for name, value in element.items() if not name.startswith("{")}
        if element.find("*") is None:
            return {**fields, "#text": element.text} if fields else element.text
        for tag in dict.fromkeys(child.tag for child in element.findall("*")):
            values = [convert(child) for child in element.findall(tag)]
            fields[etree.QName(tag).localname] = values if len(values) > 1 else values[0]
        return dict(random.sample(list(fields.items()), len(fields)))

    root = etree.fromstring(body)
    return trade.write_json({etree.QName(root).localname: convert(root)})


def from_csv(draw: Draw) -> Iterator[Project]:
    def write(seed: int, lines: int) -> bytes:
        return trade.write_csv(trade.draw_rows(seed, lines))

    read = 'read = "csv", delimiter = ";"'
    german = f'decimal = ",", dates = "{trade.DAY_FORMAT}"'
    kinds = {"text": "text", "amount": "decimal", "count": "int", "day": "date"}
    types = ", ".join(f'{name}{number} = "{kind}"' for name, kind in kinds.items() for number in range(3))
    mapped = """{ map = "row", each = 'body.rows' }"""
    steps = [
        f"{{ {read} }}, {WRITE_JSON}",
        f'{{ {read}, decimal = "," }}, {mapped}, {WRITE_JSON}',
        f'{{ {read}, decimal = ",", short = "pad", null = "" }}, {mapped}, {{ write = "csv", {german} }}',
        f"{{ {read}, {german}, types = {{ {types} }} }}, {WRITE_JSON}",
        f'{{ {read}, {german}, types = {{ {types} }} }}, {{ write = "xml", root = "Rows" }}',
        f'{{ {read}, {german}, types = {{ {types} }} }}, {{ split = "rows" }}, {WRITE_JSON}',
    ]
    maps = (BENCHMARK_MAPS / "wide_csv.toml").read_text()
    yield join_routes([(route(text), draw.documents(write, alter_csv)) for text in steps], maps)


def call_with(expression: str, values: Iterable[object]) -> tuple[str, list[bytes]]:
    return compute(READ_JSON, expression), [trade.write_json({"a": value}) for value in values]


def dates(draw: Draw) -> Iterator[Project]:
    random = draw.random
    with_times = [random.choice(DATE_FORMATS) + time for time in TIME_FORMATS]
    routes = []
    for pattern in draw.choose([*DATE_FORMATS, *with_times, "%s"]):
        times = [datetime.fromtimestamp(random.uniform(0, 3e9), UTC) for _ in range(4)]
        of_python = pattern.replace("%1930y", "%y").replace("%:z", "+02:00").replace("%3f", "120")
        texts = [time.strftime(of_python) for time in times]
        texts += [alter_text(text, random) for text in texts * 4]
        odd = random.sample([*TEXTS, *ODD_VALUES], 2)
        arguments = f'body.a, "{pattern}"{random.choice(DATE_ARGUMENTS)}'
        routes.append(call_with(f'date(body.a, "{pattern}")', [*texts, *odd]))
        routes.append(call_with(f"plainDate({arguments})", [*texts, 20260301]))
        routes.append(call_with(f"formatDate({arguments})", [*times, *DAYS, *odd]))
    others = ["plainDate(body.a)", "addDays(body.a, 30)", "timestamp(body.a)", 'date(body.a, ["%d.%m.%Y", "%F"])']
    yield join_routes([*routes, *(call_with(text, DAYS) for text in draw.choose(others))])


def numbers(draw: Draw) -> Iterator[Project]:
    drawn = [round(draw.random.uniform(-(10**digits), 10**digits), 3) for digits in range(8)]
    values = [*NUMBERS, *drawn, *ODD_VALUES[:8], ""]
    yield join_routes(call_with(text, values) for text in draw.choose(NUMBER_CALLS))


def wrong_formats(draw: Draw) -> Iterator[Project]:
    """Most of these routes do not load."""
    for text in draw.choose(WRONG_CALLS):
        yield join_routes([call_with(text, ["2026-03-01", "1.5", None])])


def read_public_xml(*names: str) -> list[bytes]:
    return [file.read_bytes() for name in names for file in sorted((CORPORA / name).rglob("*.xml"))]


def public_files(draw: Draw) -> Iterator[Project]:
    bodies = read_public_xml("EN16931", "ph-ubl", "genkgo-camt", "prowide-iso20022")
    yield join_routes([(route(steps), draw.choose(bodies)) for steps in ANY_XML], declare_namespaces(bodies))


def public_maps(draw: Draw) -> Iterator[Project]:
    """Each map gets its own inputs, altered ones, and the public files of its kind."""
    corpora = {"ubl-to-json": ["EN16931/ubl", "ph-ubl"], "cii-to-ubl": ["EN16931/cii"], "camt-to-csv": ["genkgo-camt"]}
    real = sorted(MAPPING.glob("real/*/reference.toml"))
    small = sorted({*MAPPING.rglob("*.toml")} - {*real})
    for file in [*draw.choose(real), *draw.choose(small)]:
        inputs = sorted(filter(is_input, file.parent.iterdir()))
        bodies = [path.read_bytes() for path in inputs]
        if inputs[0].suffix in ALTERATIONS:
            bodies = draw.add_altered(bodies, ALTERATIONS[inputs[0].suffix], 100 if file in real else 20)
        if file.parent.name in corpora:
            bodies += draw.choose(read_public_xml(*corpora[file.parent.name]))
        sections, has_head = re.subn(r"(?m)^esb = \d$", "", file.read_text())
        name = re.search(r"\[route\.([\w-]+)\]", sections)[1]
        yield Project(sections if has_head else HEAD + sections, {name: bodies}, [file.parent])


def is_input(file: Path) -> bool:
    return file.suffix in (".xml", ".json", ".csv", ".hl7") and not re.search(r"want|^(task|fields)\.", file.name)


def public_schemas(draw: Draw) -> Iterator[Project]:
    """Invoices and statements come as JSON in any order, and their published schema arranges them."""
    schemas = {
        "ubl-to-json": "ubl-2.1/maindoc/UBL-Invoice-2.1.xsd",
        "cii-to-ubl": "cii-d16b/CrossIndustryInvoice_100pD16B.xsd",
        "camt-to-csv": "camt/camt.053.001.02.xsd",
    }
    for folder, schema in draw.choose(list(schemas.items())):
        inputs = sorted(filter(is_input, (MAPPING / "real" / folder).iterdir()))
        bodies = [shuffle_as_json(file.read_bytes(), draw.random) for file in inputs]
        text = route(f'{READ_JSON}, {{ write = "xml" }}', accepting("public@1"))
        project = join_routes([(text, draw.add_altered(bodies, alter_json, 100))])
        yield replace(project, schema=SCHEMAS / schema)


PUBLIC = [pytest.mark.corpus, pytest.mark.skipif(not SCHEMAS.is_dir(), reason=f"needs {MAPPING}")]
GENERATORS = [
    from_xml,
    absent_fields,
    mapped_to_xml,
    unmapped_to_xml,
    from_csv,
    dates,
    numbers,
    wrong_formats,
    pytest.param(public_files, marks=PUBLIC),
    pytest.param(public_maps, marks=PUBLIC),
    pytest.param(public_schemas, marks=PUBLIC),
]
