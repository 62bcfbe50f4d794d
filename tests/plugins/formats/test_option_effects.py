"""Each option of each format changes a result of a read and of a write, or `esb check` warns of it there."""

from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import fields
from support.certificates import Authority
from support.dry_runs import run_command
from support.edi_messages import edifact, x12
from support.registry_schemas import FRAMING, write_files
from support.scripted_registry import scripted_registry
from support.small_configs import BEGIN, lint_messages, registry
from support.workbooks import loaded, workbook

from esb import Envelope, EsbError
from esb.clock import SystemClock
from esb.config.loader import load
from esb.engine.routing.component_services import BusServices

pytestmark = pytest.mark.slow

RECORD = '{"type":"record","name":"R","fields":[{"name":"a","type":%s}]}'
PROTO = 'syntax = "proto3"; message R { %s a = 1; }'
FILES = {
    "routes.toml": 'esb = 2\n[namespaces]\no = "urn:o"\n[secrets]\nkey = "file:key"\n[auth.login]\nbearer = "secret:key"\n',
    "key": "s3cret",
    "maps/a.toml": 'field = [{ name = "a", width = 2 }]',
    "maps/kinds.toml": 'record.h = { begins = "H", field = [{ name = "a", width = 1 }] }\n'
    'record.l = { begins = "L", field = [{ name = "a", width = 1 }] }',
    "maps/text.cpy": "01 R.\n 05 A PIC X(2).\n 05 B REDEFINES A PIC 99.\n",
    "maps/two.cpy": "01 ZONED.\n 05 A PIC S99.\n01 WORD.\n 05 A PIC 9(4) COMP.\n",
    "maps/7.avsc": RECORD % '"bytes"',
    "maps/day.avsc": RECORD % '{"type":"int","connect.name":"io.debezium.time.Date"}',
    "maps/7.proto": PROTO % "bytes",
    "maps/two.proto": PROTO % "VariableScaleDecimal" + "message VariableScaleDecimal { int32 scale = 1; bytes value = 2; }",
    "maps/7.json": '{"type":"object"}',
    "maps/8.json": '{"required":["b"]}',
    "contracts/r@1.xsd": '<schema xmlns="http://www.w3.org/2001/XMLSchema"><element name="r"><complexType><sequence>'
    '<element name="a"/><element name="b"/></sequence></complexType></element></schema>',
}  # fmt: skip


class Trial(NamedTuple):
    """The result for `given` contains `shown` with the option, and only with it. `beside` are the other options."""

    use: str
    option: str
    value: Any
    given: Any
    shown: str
    beside: dict[str, Any]


def trial(use: str, option: str, value: Any, given: Any, shown: str, /, **beside: Any) -> Trial:
    return Trial(use, option, value, given, shown, beside)


read, write = partial(trial, "read"), partial(trial, "write")
"""A write gets a tree, or bytes that are read first, which can come with the options of that read."""


def both(option: str, value: Any, body: bytes, tree: Any, /, **beside: Any) -> list[Trial]:
    """The option makes this tree of this body, and this body of this tree."""
    return [read(option, value, body, repr(tree), **beside), write(option, value, tree, repr(body), **beside)]


def size_trial(**beside: Any) -> Trial:
    return read("max_size", "2B", b"abcd", "M215", **beside)


def depth_trials(body: bytes) -> list[Trial]:
    return [read("depth", 1, body, "M214"), write("depth", 1, {"a": {"b": {"c": 1}}}, "M214")]


def json_trials(end: bytes) -> list[Trial]:
    return [
        *both("encoding", "latin-1", b'{"a":"\xe4"}' + end, {"a": "ä"}),
        *depth_trials(b"[[[1]]]"),
        size_trial(),
        read("duplicates", "last", b'{"a":1,"a":2}', "{'a': 2}"),
        read("max_number", 20, b"[1." + b"1" * 30 + b"]", "M212"),
        read("arrays", ["a"], b'{"a":1}', "{'a': [1]}"),
        write("nulls", "omit", {"a": None}, "{}"),
    ]


def edi_trials(body: bytes, separators: str) -> list[Trial]:
    """The message in `body` has the text `xy`."""
    broken = body.replace(b"xy", b"x\ny")
    return [
        size_trial(),
        read("encoding", "cp1251", body.replace(b"xy", b"\xe4"), "'д'"),
        write("encoding", "cp850", (body.replace(b"xy", b"\xe4"), {"encoding": "latin-1"}), r"\x84"),
        read("tolerate", ["count"], body.replace(b"UNT+3", b"UNT+9").replace(b"SE*3", b"SE*9"), "'xy'"),
        read("line_breaks", "remove", broken, "'xy'"),
        write("line_breaks", "keep", (broken, {"line_breaks": "keep"}), r"x\ny", newline="\r\n"),
        write("separators", separators, body, "|xy"),
        write("newline", "\n", body, r"\nFTX"),
        write("counter", True, body, "UNCOUNTED"),
    ]


ONE, TWO, BYTES = {"a": "1"}, {"a": "1", "b": "2"}, {"a": "eA=="}
SEVENTH = b"\0\0\0\0\7"
TABLE = workbook([["a", "b"], ["x", "1,5"], ["Total", None]])
MSH = b"MSH|^~\\&|A||||||ORU^R01|1|P|2.5"
HL7, WRONG_CHARSET = MSH + b"\rPID|1||x^\rOBR|1\rOBX|1\r", MSH + "||||||8859/1\rPID|ä\r".encode()
ASTM = b"H|\\^&\rP|1|\xe4\rL|1|N\r"
FIXED = {"layout": "maps/a.toml"}
TEXT = {"layout": "maps/text.cpy", "encoding": "ascii"}
NUMBERS = {"layout": "maps/two.cpy", "encoding": "ascii"}
AVRO, PROTOBUF = {"schema": "maps/7.avsc", "framing": "record"}, {"schema": "maps/7.proto"}
TRIALS: dict[str, list[Trial]] = {
    "json": [*json_trials(b""), *both("many", True, b"1\n2\n", {"rows": [1, 2]}), write("indent", 3, ONE, r'\n   "a"')],
    "jsonl": json_trials(b"\n"),
    "csv": [
        *both("delimiter", ";", b"a;b\r\n1;2\r\n", TWO),
        *both("quote", "'", b"a\r\n'x,y'\r\n", {"a": "x,y"}),
        *both("escape", "\\", b'a\r\n"x\\"y"\r\n', {"a": 'x"y'}),
        *both("lone_escape", "drop", b"a\r\n\\#x\r\n", {"a": "#x"}, quote="", escape="\\", comment="#"),
        *both("encoding", "latin-1", b"a\r\n\xe4\r\n", {"a": "ä"}),
        *both("header", False, b"1\r\n", ONE, columns=["a"]),
        *both("null", "NULL", b"a\r\nNULL\r\n", {"a": None}),
        *both("decimal", ",", b'a\r\n"1,125"\r\n', {"a": Decimal("1.125")}, types={"a": "decimal"}),
        *both("true", "on!", b"a\r\non!\r\n", {"a": True}, types={"a": "bool"}),
        *both("false", "off!", b"a\r\noff!\r\n", {"a": False}, types={"a": "bool"}),
        size_trial(),
        read("dates", "%d/%m/%Y", b"a\n01/03/2026\n", "'a': '2026-03-01'", types={"a": "date"}),
        write("dates", "%d.%m.%Y", {"a": date(2026, 3, 1)}, "01.03.2026"),
        read("spaces", "skip", b"a,b\n1, 2\n", repr(TWO)),
        write("spaces", "skip", {"a": " x"}, '" x"'),
        read("columns", ["b"], b"a\n1\n", "M218"),
        write("columns", ["b", "a"], TWO, "2,1"),
        read("comment", "#", b"#x\na\n1\n", repr(ONE)),
        write("comment", "#", {"a": "#x"}, '"#x"'),
        read("formula", "keep", b'a\n="01"\n', '="01"'),
        write("formula", "quote", {"a": "=x"}, "'=x"),
        read("row_names", "a", b"b\n1,2\n", repr(TWO)),
        read("skip_first", 1, b"title\na,b\n1,2\n", repr(TWO)),
        read("head", 1, b"title\na,b\n1,2\n", "'head': [['title']]"),
        read("foot", 1, b"a\n1\nend\n", "'foot': [['end']]"),
        read("blank", "error", b"a\n\n1\n", "M217"),
        read("short", "pad", b"a,b\n1\n", "'b': ''"),
        read("count", "2", b"a\n1\n", "M291"),
        read("sum", {"a": "2"}, b"a\n1\n", "M291"),
        read("max_row", "3B", b"a\n12345\n", "M215"),
        read("types", {"a": "int"}, b"a\n1\n", "{'a': 1}"),
        write("newline", "\n", ONE, r"a\n1\n"),
        write("unmappable", "replace", {"a": "ä"}, "?", encoding="ascii"),
    ],
    "xlsx": [
        read("sheet", "B", workbook({"A": [["b"], ["2"]], "B": [["a"], ["1"]]}), repr(ONE)),
        write("sheet", "Orders", ONE, "Orders"),
        read("range", "A1:A2", TABLE, "[{'a': 'x'}]"),
        read("header", False, TABLE, "'a': 'a'", columns=["a", "b"]),
        write("header", False, ONE, "[('1',)]", columns=["a"]),
        read("columns", ["c"], TABLE, "M218"),
        write("columns", ["b", "a"], TWO, "('2', '1')"),
        read("foot", 1, TABLE, "'foot': [['Total', '']]"),
        read("types", {"b": "text"}, TABLE, "'b': ''"),
        write("types", {"a": "int"}, ONE, "(1,)"),
        read("dates", "%d/%m/%Y", workbook([["a"], ["03/04/2027"]]), "2027-04-03", types={"a": "date"}),
        read("decimal", ",", workbook([["b"], ["1,125"]]), "1.125", types={"b": "decimal"}),
        write("decimal", ",", {"a": "1,125"}, "(1.125,)", types={"a": "decimal"}),
        read("max_size", "2B", TABLE, "M215"),
    ],
    "xml": [
        *both("encoding", "latin-1", b"<a>\xe4</a>", {"a": "ä"}, declaration=False),
        *both("mode", "jsonml", b"<a>x</a>", ["a", {}, "x"], declaration=False),
        *both("namespaces", {"p": "urn:p"}, b'<p:a xmlns:p="urn:p"/>', {"p:a": ""}, declaration=False, prefixes=True),
        *depth_trials(b"<a><b><c/></b></a>"),
        size_trial(),
        read("arrays", ["a.b"], b"<a><b>1</b></a>", "['1']"),
        read("types", {"a.b": "int"}, b"<a><b>1</b></a>", "{'b': 1}"),
        read("prefixes", True, b'<a xmlns="urn:o"/>', "'o:a'"),
        read("max_attributes", 1, b'<a b="1" c="2"/>', "max_attributes"),
        read("lossy", ["order"], b"<r><a/><b/><a/></r>", "interleaved=''"),
        write("lossy", ["comments"], b"<a><!--x--></a>", "<r>", root="r"),
        write("nulls", "nil", {"a": None}, 'nil="true"'),
        *(
            write(option, value, given, shown)
            for given in ({"r": {"b": "1", "a": ""}}, b'<?xml version="1.0"?><r><b>1</b><a/></r>')
            for option, value, shown in (
                ("root", "top", "<top><r>"),
                ("declaration", False, "b'<r>"),
                ("indent", 3, r"\n   <b>"),
                ("empty", "long", "<a></a>"),
                ("cdata", ["r.b"], "<![CDATA[1]]>"),
                ("order", "r@1", "<a/><b>"),
            )
        ),
    ],
    "text": [
        *both("encoding", "latin-1", b"\xe4", {"text": "ä"}),
        *both("many", True, b"x\n", {"text": "x"}),
        size_trial(),
        write("newline", "\r\n", b"x\ny", r"x\r\ny"),
    ],
    "form": [
        *both("encoding", "latin-1", b"a=%E4", {"a": "ä"}),
        size_trial(),
        write("multipart", True, ONE, 'form-data; name="a"'),
        write("nested", "brackets", {"r": ONE}, "r%5Ba%5D=1"),
    ],
    "zip": [],
    "yaml": [
        *depth_trials(b"[[[1]]]"),
        size_trial(),
        read("many", True, b"--- 1\n--- 2\n", "[1, 2]"),
        write("many", True, {"rows": [ONE, TWO]}, "---"),
    ],
    "msgpack": [
        *both("many", True, b"\1\2", {"rows": [1, 2]}),
        *depth_trials(b"\x91\x91\x91\1"),
        size_trial(),
        write("decimals", "text", Decimal("0.12345678901234567891"), r"\xb60.12345678901234567891"),
    ],
    "hl7": [
        size_trial(),
        read("form", "xml", b'<ACK xmlns="urn:hl7-org:v2xml"><MSH><MSH.1>|</MSH.1><MSH.2>^~\\&amp;</MSH.2></MSH></ACK>', "'MSH':"),
        write("form", "xml", HL7, "<MSH.1>"),
        read("encoding", "latin-1", MSH + b"\rPID|\xe4\r", "'1': 'ä'"),
        write("encoding", "latin-1", MSH + "\rPID|ä\r".encode(), r"PID|\xe4"),
        read("use_msh_18", False, WRONG_CHARSET, "'1': 'ä'"),
        write("use_msh_18", False, WRONG_CHARSET.decode().encode("latin-1"), r"PID|\xc3\xa4"),
        read("many", True, HL7, "'messages'"),
        read("groups", True, HL7, "'segment': 'OBR'"),
        read("exact", True, HL7, "'spelling'"),
        read("newline", "\r", MSH + b"\rNTE|x\nPID|y\r", r"'x\nPID'"),
        write("newline", "\n", HL7, r"\nPID"),
        read("tolerate", ["count"], b"BHS|^~\\&\r" + HL7 + b"BTS|2\r", "'PID'"),
        trial("join", "file_header", True, [HL7], "FTS|1"),
    ],
    "astm": [
        size_trial(),
        read("encoding", "cp1251", ASTM, "'д'"),
        write("encoding", "utf-8", ASTM, r"\xc3\xa4"),
        read("many", True, ASTM, "'messages'"),
        write("newline", "\n", ASTM, r"\nP|"),
    ],
    "edifact": edi_trials(edifact("ORDERS", "FTX+xy'"), "^|.!*~"),
    "x12": edi_trials(x12("850", "FTX*xy~"), "|>^~"),
    "fixed": [
        *both("layout", "maps/a.toml", b"1 \n", ONE),
        *both("encoding", "latin-1", b"\xe4 \n", {"a": "ä"}, **FIXED),
        *both("count", "bytes", "ä\n".encode(), {"a": "ä"}, **FIXED),
        *both("lines", False, b"1 1 ", [ONE, ONE], **FIXED),
        size_trial(**FIXED),
        read("short", "pad", b"1\n", repr(ONE), **FIXED),
        read("foot", 1, b"1 \nEND\n", repr(ONE), **FIXED),
        read("row_count", "2", b"1 \n", "M291", **FIXED),
        read("counted", ["l"], b"H\nL\n", "M291", layout="maps/kinds.toml", row_count="2"),
        write("newline", "\r\n", ONE, r"\r\n", **FIXED),
    ],
    "copybook": [
        *both("layout", "maps/text.cpy", b"\xf1\x40", {"A": "1"}),
        *both("encoding", "ascii", b"1 ", {"A": "1"}, layout="maps/text.cpy"),
        *both("record", "WORD", b"\0\1", {"A": 1}, **NUMBERS),
        *both("ends", "line", b"1 \n", {"A": "1"}, **TEXT),
        *both("names", "lower", b"1 ", ONE, **TEXT),
        *both("order", "little", b"\1\0", {"A": 1}, record="WORD", **NUMBERS),
        *both("blanks", "null", b"  ", {"A": None}, record="ZONED", **NUMBERS),
        size_trial(**TEXT),
        read("when", {"B": "true"}, b"12", "{'B': 12}", **TEXT),
        read("short", "pad", b"1\n", "{'A': '1'}", ends="line", **TEXT),
        write("signs", "ascii", {"A": -13}, "b'1s'", record="ZONED", **NUMBERS),
    ],
    "avro": [
        *both("schema", "maps/7.avsc", b"\2x", BYTES, framing="record"),
        *both("framing", "record", b"\2x", BYTES, schema="maps/7.avsc"),
        size_trial(),
        read("binary", "bytes", b"\2x", "b'x'", **AVRO),
        write("binary", "bytes", BYTES, "M389", **AVRO),
        read("connect_types", False, b"\2", "{'a': 1}", schema="maps/day.avsc", framing="record"),
        write("connect_types", False, {"a": "1970-01-02"}, "M389", schema="maps/day.avsc", framing="record"),
        write("packing", "snappy", BYTES, "snappy", schema="maps/7.avsc"),
    ],
    "protobuf": [
        *both("schema", "maps/7.proto", b"\n\1x", BYTES),
        *both("message", "R", b"\n\5\x08\1\x12\1\x0f", {"a": Decimal("1.5")}, schema="maps/two.proto"),
        *both("framing", "registry", SEVENTH + b"\0\n\1x", BYTES, registry="maps", **PROTOBUF),
        size_trial(**PROTOBUF),
        read("binary", "bytes", b"\n\1x", "b'x'", **PROTOBUF),
        write("binary", "bytes", BYTES, "M389", **PROTOBUF),
        read("connect_types", False, b"\n\5\x08\1\x12\1\x0f", "'scale': 1", schema="maps/two.proto", message="R"),
        read("unknown", "ignore", b"\n\1x\x10\1", repr(BYTES), **PROTOBUF),
    ],
    "json_schema": [
        read("schema", "maps/8.json", SEVENTH + b"{}", "M923", registry="maps"),
        write("schema", "maps/7.json", {}, repr(SEVENTH + b"{}")),
    ],
}  # fmt: skip
SCHEMAS = {"avro": "maps/7.avsc", "protobuf": "maps/7.proto", "json_schema": "maps/7.json"}
REGISTRY_OPTIONS = {"write": ("registry", "auth", "tls", "subject", "register"), "read": ("registry", "auth", "tls")}
CODECS = {name: component for (kind, name), component in registry().components.items() if kind == "codec"}


@pytest.fixture(scope="module")
def config(tmp_path_factory: pytest.TempPathFactory) -> Any:
    return load(write_files(tmp_path_factory.mktemp("options"), FILES) / "routes.toml", registry())


def result_of(config: Any, name: str, use: str, given: Any, options: dict[str, Any]) -> str:
    services = BusServices(config, registry(), SystemClock())
    try:
        codec: Any = services.codec(name, options)
        if use == "read":
            decoded = codec.decode(given)
            return f"{decoded.tree} {decoded.about} interleaved={getattr(decoded.memory, 'interleaved', None)!r}"
        if use == "join":
            return repr(codec.join(given, Envelope(id="batch", created=0)))
        if isinstance(given, (bytes, tuple)):
            body, read_options = given if isinstance(given, tuple) else (given, {})
            decoded = services.codec(name, read_options).decode(body)
            return repr(codec.encode(decoded.tree, decoded.memory))
        written = codec.encode(given)
    except EsbError as error:
        return f"{error.code} {error}"
    return repr([(sheet.title, list(sheet.values)) for sheet in loaded(written)] if name == "xlsx" else written)


def faults_of(config: Any, name: str, trials: list[Trial]) -> Iterator[str]:
    for use, option, value, given, shown, beside in trials:
        without = result_of(config, name, use, given, beside)
        result = result_of(config, name, use, given, {**beside, option: value})
        if shown in without or shown not in result:
            yield f"{use} {option}: wanted {shown}, got {result}; without it {without}"


@pytest.mark.quick
@pytest.mark.parametrize("name", CODECS)
def test_each_option_has_a_trial_in_each_step_that_does_not_warn_of_it(name: str) -> None:
    codec = CODECS[name]
    options = {field.encode_name for field in fields(codec.options)} - {codec.main}
    for use, idle in (("read", codec.writing), ("write", codec.reading)):
        tried = {one.option for one in TRIALS[name] if (one.use == "read") == (use == "read")}
        assert tried.union(REGISTRY_OPTIONS[use] if name in SCHEMAS else ()) == options - idle


@pytest.mark.parametrize("name", TRIALS)
def test_each_option_changes_a_result(config: Any, name: str) -> None:
    if faults := "\n".join(faults_of(config, name, TRIALS[name])):
        pytest.fail(faults)


@pytest.mark.parametrize("name", SCHEMAS)
def test_each_option_of_a_registry_changes_a_result(config: Any, name: str) -> None:
    authority = Authority(config.folder)
    record = b"\0\0\0\0\1" + {"avro": b"\2x", "protobuf": b"\0\n\1x", "json_schema": b'{"a":"eA=="}'}[name]
    with scripted_registry(authority.issue("server").server()) as server:
        server.login = "Bearer s3cret"
        values = {"registry": server.url, "auth": "login", "tls": {"ca": "ca.pem"}, "subject": "a", "register": True}
        for use, given, wanted in (("write", BYTES, record), ("read", record, BYTES)):
            for left_out in (*REGISTRY_OPTIONS[use], None):
                options = {key: values[key] for key in REGISTRY_OPTIONS[use] if key != left_out}
                result = result_of(config, name, use, given, {"schema": SCHEMAS[name], **FRAMING[name], **options})
                assert (repr(wanted) in result) == (left_out is None), (use, left_out, result)


@pytest.mark.parametrize(
    ("step", "idle", "working"),
    [
        ('read = "csv", dates = "%d.%m.%Y"', "", ', types = { a = "date" }'),
        ('read = "csv", true = "J"', ', types = { a = "int" }', ', shape = "r@1"'),
        ('read = "csv", formula = ', '"refuse"', '"keep"'),
        ('read = "xml", namespaces = { p = "urn:p" }', "", ", prefixes = true"),
        ('read = "xml", lossy = ', '["comments"]', '["order"]'),
        ('read = "hl7", newline = ', r'"\n"', r'"\r"'),
        ('read = "copybook", layout = "maps/a.cpy", short = "pad"', "", ', ends = "line"'),
        ('read = "avro", registry = "maps"', "", ', framing = "registry"'),
        ('write = "protobuf", registry = "maps"', "", ', framing = "registry"'),
        ('write = "avro", packing = "snappy"', ', framing = "record"', ""),
        ('write = "fixed", layout = "maps/a.toml", newline = "\\n"', ", lines = false", ""),
        ('write = "copybook", layout = "maps/a.cpy", signs = "ascii"', "", ', encoding = "ascii"'),
        ('write = "xlsx", decimal = ","', "", ', types = { a = "decimal" }'),
        ('write = "xml"', ", prefixes = true", ""),
    ],
)
def test_an_option_without_an_effect_beside_the_others_gets_a_warning(step: str, idle: str, working: str) -> None:
    before = '{ read = "json" }, ' if step.startswith("write") else ""
    for more, wanted in ((idle, ["warning"]), (working, [])):
        route = f'[route.a]\nfrom = {{ memory = "in" }}\ndo = [{before}{{ {step}{more} }}]\nto = ["erp"]\n'
        assert [line.split()[0] for line in lint_messages(BEGIN + route) if "W309" in line] == wanted


def test_convert_warns_of_an_option_of_the_other_side(tmp_path: Path) -> None:
    (file := tmp_path / "a.json").write_text("{}")
    options = ("--from-opt", "indent=2", "--to-opt", "duplicates=last", "--to-opt", "nulls=omit")
    code, output = run_command("convert", "--from", "json", "--to", "json", *options, str(file))
    assert (code, [line.split()[1] for line in output.splitlines() if "W309" in line]) == (0, ["indent", "duplicates"])
