"""`types` and `shape` of the step `read` give the same types in each format, to whole bodies and to parts."""

import json
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from support import held_items
from support.dry_runs import HEAD, run_command
from support.open_codecs import opened
from support.written_bodies import route_config

from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness

CODECS = {item.name: item for item in load_plugins().components.values() if item.kind == "codec"}
ROW = {"code": "1.10", "qty": "7", "price": "2.50", "paid": "1", "due": "20260301"}
TYPES = {"code": "text", "qty": "int", "price": "decimal", "paid": "bool", "due": "date"}
TYPED = '{"code":"1.10","qty":7,"price":2.50,"paid":true,"due":"2026-03-01"}'
FIELDS = [{"name": name, "type": "string"} for name in ROW]
FILES = {
    "maps/row.toml": "field = [" + ", ".join(f'{{ name = "{name}", width = 8 }}' for name in ROW) + "]",
    "maps/row.cpy": "       01 R.\n" + "".join(f"         05 {name} PIC X(8).\n" for name in ROW),
    "maps/row.avsc": json.dumps({"type": "record", "name": "R", "fields": FIELDS}),
    "maps/row.proto": 'syntax = "proto3"; message R {'
    + "".join(f"string {name} = {at};" for at, name in enumerate(ROW, 1))
    + "}",
    "maps/registry/17.json": '{"type": "object"}',
}


class Format(NamedTuple):
    """A body with the values of ROW, by default as the codec writes them. `names` are the paths for `types`, and
    `owner` is the path of the row in an expression."""

    owner: str = "body"
    options: dict[str, Any] = {}
    body: bytes = b""
    names: tuple[str, ...] = tuple(ROW)
    prefix: str = ""


ROWS = "body.rows[0]"
VALUES = "|".join(ROW.values())
FORMATS = {
    "json": Format(),
    "yaml": Format(body=b"{code: 1.10, qty: '7', price: 2.50, paid: 1, due: 20260301}"),
    "msgpack": Format(),
    "form": Format(),
    "jsonl": Format(ROWS),
    "csv": Format(ROWS),
    "xlsx": Format(ROWS),
    "fixed": Format(ROWS, {"layout": "maps/row.toml"}),
    "copybook": Format(ROWS, {"layout": "maps/row.cpy"}, names=tuple(map(str.upper, ROW))),
    "avro": Format(options={"schema": "maps/row.avsc", "framing": "record"}),
    "protobuf": Format(options={"schema": "maps/row.proto", "framing": "record"}),
    "json_schema": Format(options={"schema": "maps/registry/17.json"}, body=b"\0\0\0\0\x11" + json.dumps(ROW).encode()),
    "xml": Format(body=f"<R>{''.join(f'<{k}>{v}</{k}>' for k, v in ROW.items())}</R>".encode(), prefix="R."),
    "hl7": Format(body=f"MSH|^~\\&|||||||ADT^A01|1|P|2.5\rZZZ|{VALUES}\r".encode(), names=(*"12345",), prefix="ZZZ."),
    "astm": Format(body=f"H|\\^&\rM|1|{VALUES}\rL|1\r".encode(), names=(*"34567",), prefix="H.M."),
}
WITHOUT_NAMED_VALUES = {"text", "edifact", "x12", "zip"}


def toml(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{json.dumps(key)} = {toml(item)}" for key, item in value.items()) + "}"
    return json.dumps(value)


def field_list(types: dict[str, str]) -> str:
    return "[field]\n" + "".join(f'"{k}" = {{ type = "{v.replace("bool", "boolean")}" }}\n' for k, v in types.items())


async def sent(body: str | bytes, steps: str, more: str = "", files: Any = None) -> list[str]:
    """The delivered bodies, then the reasons of the refused messages."""
    async with open_harness(route_config(steps, more), files=files) as bus:
        await bus.send("r", body)
        await bus.advance(1)
        return [item.decode() for item in bus.targets["out"].bodies] + [
            item.reason for item in await held_items.found(bus.bus.store, "quarantine")
        ]


def test_each_format_is_tried() -> None:
    assert {*FORMATS, *WITHOUT_NAMED_VALUES} == set(CODECS)


@pytest.mark.soak(ci_step=2)
@pytest.mark.slow
@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.parametrize("way", ["types", "shape"])
async def test_each_format_gives_the_same_types(
    name: str, way: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    form = FORMATS[name]
    for file, text in FILES.items():
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).write_text(text)
    row = dict(zip(form.names, ROW.values(), strict=True))
    tree = {"rows": [row]} if form.owner == ROWS else row
    body = form.body or opened(CODECS[name], tmp_path, **form.options).encode(tree)
    paths = [form.prefix + field for field in form.names]
    types = dict(zip(paths, TYPES.values(), strict=True))
    read = toml({"read": name, **form.options, way: types if way == "types" else "row@1"})
    rules = "".join(f"{field} = '{form.owner}.{path}'\n" for field, path in zip(ROW, paths, strict=True))
    rules += f"""codes = 'size([{form.owner}.{paths[0]}, "1.1"].distinct())'"""
    files = {**FILES, "contracts/row@1.toml": field_list(types)}
    found = await sent(body, f'{read}, {{ map = "m" }}, {{ write = "json" }}', f"[map.m]\n{rules}", files)
    assert found == [TYPED[:-1] + ',"codes":2}']
    assert "reached nothing" not in caplog.text


@pytest.mark.parametrize("before", ["", """{ set = { "header.x" = '"1"' } }, """])
async def test_a_part_with_a_wrong_value_is_refused_alone(before: str) -> None:
    read = '{ read = "json", types = { "lines.qty" = "int", due = "date" } }'
    steps = f"""{read}, {before}{{ split = "body.lines", carry = {{ due = 'body.due' }} }},
        {{ set = {{ "body.due" = 'parent.due' }} }}, {{ write = "json" }}"""
    good = '{"qty":1,"due":"2026-03-01"}'
    assert await sent('{"lines": [{"qty": "1"}], "due": "20260301"}', steps) == [good]
    *delivered, reason = await sent('{"due": "20260301", "lines": [{"qty": "1"}, {"qty": "x"}]}', steps)
    assert delivered == ([] if before else [good])
    assert '"x" is no int' in reason


async def test_types_convert_a_json_document() -> None:
    steps = '{ read = "json", types = { qty = "int", no = "text" } }, { write = "json" }'
    assert await sent('{"qty": "5", "no": 1.10}', steps) == ['{"qty":5,"no":"1.10"}']
    assert "an object is no int" in (await sent('{"qty": {"a": 1}}', steps))[0]


async def test_the_days_of_a_csv_file_are_read_by_their_format() -> None:
    steps = '{ read = "csv", types = { due = "date" }, dates = "%d.%m.%Y" }, { write = "jsonl" }'
    assert await sent("due,no\n01.03.2026,1\n,2\n", steps) == ['{"due":"2026-03-01","no":"1"}\n{"due":null,"no":"2"}\n']
    assert 'line 2: due "2026-03-01" is not a date of the form %d.%m.%Y' in (await sent("due\n2026-03-01\n", steps))[0]


async def test_a_field_list_types_the_cells_and_still_checks_their_letters() -> None:
    lines = """[field]
        due = { type = "date", format = "%d%m%Y" }
        "Art.No" = { type = "int", pattern = "0.*" }
        price = { type = "decimal" }
        paid = { type = "boolean" }"""
    read = '{ read = "csv", delimiter = ";", decimal = ",", true = "J", shape = "row@1" }'
    steps = f'{read}, {{ split = "rows" }}, {{ check = "row@1" }}, {{ write = "json" }}'
    body = "due;Art.No;price;paid\n10111012;007;1.250,50;1\n"
    assert await sent(body, steps, files={"contracts/row@1.toml": lines}) == [
        '{"due":"1012-11-10","Art.No":7,"price":1250.50,"paid":true}'
    ]


async def test_hl7_keeps_its_spelling_and_takes_names() -> None:
    body = "MSH|^~\\&|||||||ADT^A01|1|P|2.5\rPID|01||7||||19800102\r"
    read = '{ read = "hl7", types = { "PID.1" = "int", "PID.date_time_of_birth" = "date", "PID.3.1" = "int" } }'
    change = """{ set = { "body.PID.2" = 'body.PID.7 + "/" + string(body.PID.3.1 + 1) + hl7(body, "PID.1")' } }"""
    assert await sent(body, f'{read}, {change}, {{ write = "hl7" }}') == [body.replace("01||7", "01|1980-01-02/81|7")]


XSD = """<schema xmlns="http://www.w3.org/2001/XMLSchema" xmlns:o="urn:o" targetNamespace="urn:o"
  elementFormDefault="qualified">
  <complexType name="Pay"/>
  <complexType name="Card"><complexContent><extension base="o:Pay">
    <sequence><element name="No" type="int"/></sequence></extension></complexContent></complexType>
  <complexType name="Bank"><complexContent><extension base="o:Pay">
    <sequence><element name="No" type="string"/></sequence></extension></complexContent></complexType>
  <complexType name="Line"><sequence>
    <element name="Qty" type="int"/><element name="Serial" type="string" maxOccurs="9" minOccurs="0"/>
  </sequence></complexType>
  <element name="Order"><complexType><sequence>
    <element name="Id" type="string"/><element name="Hot" type="boolean"/><element name="Due" type="date"/>
    <element name="Total"><complexType><simpleContent><extension base="decimal">
      <attribute name="net" type="boolean"/></extension></simpleContent></complexType></element>
    <element name="Serial" type="string" maxOccurs="9"/><element name="Size" type="int" maxOccurs="9"/>
    <element name="Tags"><complexType><sequence><element name="Tag" type="string"/></sequence></complexType></element>
    <element name="Pay" type="o:Pay" maxOccurs="9"/><element name="Head" type="o:Line"/>
    <element name="Line" type="o:Line" maxOccurs="9"/><element name="Lane" type="o:Line" maxOccurs="9" minOccurs="0"/>
  </sequence></complexType></element></schema>"""
ORDER = """<Order xmlns="urn:o" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance">
  <Id>1.10</Id><Hot>1</Hot><Due>2026-03-01+01:00</Due><Total net="0">+0100.50</Total><!-- a note -->
  <Serial>SN100234</Serial><Size>42</Size><Tags><Tag>urgent</Tag></Tags>
  <Pay xsi:type="Card"><No>007</No></Pay><Pay xsi:type="Bank"><No>007</No></Pay><Head><Qty>01</Qty></Head>
  <Line><Qty>05</Qty><Serial>AB</Serial></Line>
</Order>"""
READ = '{ read = "xml", shape = "order@1" }'
CONTRACTS = {"contracts/order@1.xsd": XSD}


async def values_of(expressions: list[str], body: str = ORDER, read: str = READ, **options: Any) -> list[Any]:
    rules = "".join(f"v{at} = '{text}'\n" for at, text in enumerate(expressions))
    steps = f'{read}, {{ map = "m" }}, {{ write = "json" }}'
    [result] = await sent(body, steps, f"[map.m]\n{rules}", **{"files": CONTRACTS, **options})
    assert result.startswith("{"), result
    return list(json.loads(result).values())


async def test_a_shape_gives_elements_and_attributes_their_types() -> None:
    [found] = await sent(ORDER, f'{READ}, {{ write = "json" }}', files=CONTRACTS)
    assert json.loads(found)["Order"] == {
        "Id": "1.10", "Hot": True, "Due": "2026-03-01+01:00", "Total": {"@net": False, "#text": 100.5},
        "Serial": ["SN100234"], "Size": [42], "Tags": {"Tag": "urgent"},
        "Pay": [{"@type": "Card", "No": 7}, {"@type": "Bank", "No": "007"}],
        "Head": {"Qty": 1, "Serial": []}, "Line": [{"Qty": 5, "Serial": ["AB"]}], "Lane": [],
    }  # fmt: skip


async def test_a_decimal_keeps_its_places_in_a_text() -> None:
    assert await values_of(['body.Order.Total + "%"'], "<Order><Total>25.0</Total></Order>") == ["25.0%"]


@pytest.mark.slow
async def test_a_day_with_an_offset_is_that_day_in_a_workbook() -> None:
    steps = f'{READ}, {{ map = "m" }}, {{ write = "xlsx" }}, {{ read = "xlsx" }}, {{ write = "jsonl" }}'
    assert await sent(ORDER, steps, "[map.m]\ndue = 'body.Order.Due'", CONTRACTS) == ['{"due":"2026-03-01"}\n']


async def test_a_shape_checks_nothing() -> None:
    body = '<Order xmlns="urn:v2"><Hot>yes</Hot><Due>soon</Due><New>1</New><Size/><Total>1</Total><Id><A>1</A></Id></Order>'
    wanted = {"Hot": "yes", "Due": "soon", "New": "1", "Size": "", "Total": 1, "Id": {"A": "1"}}
    assert await values_of(["body.Order"], body, READ.replace(" }", ", arrays = [] }")) == [wanted]


async def test_types_come_before_the_shape() -> None:
    read = '{ read = "xml", shape = "order@1", types = { "Order.Total" = "text", "Order.Id" = "decimal" } }'
    assert await values_of(['body.Order.Total["#text"]', "body.Order.Id"], read=read) == ["+0100.50", 1.1]


async def test_a_shape_finds_names_with_prefixes() -> None:
    steps = """{ read = "xml", shape = "order@1", prefixes = true }, { map = "m" }, { write = "json" }"""
    more = """[namespaces]\no = "urn:o"\n[map.m]\nno = 'body["o:Order"]["o:Pay"][0]["o:No"]'"""
    assert await sent(ORDER, steps, more, CONTRACTS) == ['{"no":7}']


@pytest.mark.parametrize("write", ["", ', { write = "xml" }', ', { check = "order@1" }, { write = "xml" }'])
@pytest.mark.parametrize("new", ["1.10", "2"])
async def test_values_that_no_step_has_changed_keep_their_spelling(write: str, new: str) -> None:
    change = "" if new == "1.10" else f""", {{ set = {{ "body.Order.Id" = '"{new}"' }} }}"""
    assert await sent(ORDER, READ + change + write, files=CONTRACTS) == [ORDER.replace("1.10", new)]


async def test_items_that_have_moved_keep_their_spelling() -> None:
    change = """{ set = { "body.Order.Size" = 'body.Order.Size.filter(x, x > 1)' } }"""
    body = "<Order><Size>01</Size><Size>02</Size><Size>+3</Size></Order>"
    found = await sent(body, f'{READ}, {change}, {{ write = "xml" }}', files=CONTRACTS)
    assert found == ["<Order><Size>02</Size><Size>+3</Size></Order>"]


COUNTS = {
    "size(body.Order.Serial)": 1,
    "size(body.Order.Serial) > 5": False,
    "size(body.Order.Serial[0])": 8,
    "body.Order.Serial.map(s, size(s))": [8],
    'body.Order.Serial.indexOf("100")': -1,
    'body.Order.Serial.indexOf("SN100234")': 0,
    '"SN1" in body.Order.Serial': False,
    'body.Order.Serial.startsWith("SN")': True,
    "size(body.Order.Size)": 1,
    "body.Order.Size.indexOf(42)": 0,
    "body.Order.Line.Qty / 2": 2.5,
    "size(body.Order.Line)": 1,
    "size(body.Order.Lane)": 0,
    "body.Order.Line.transformList(k, v, k)": [0],
    "body.Order.Line.map(l, size(l.Serial))": [1],
    '"Qty" in body.Order.Line': True,
    "size(body.Order.Tags.Tag)": 6,
    "size(body.Order.Tags.Tag) > 2": True,
    'body.Order.Tags.Tag.indexOf("gent")': 2,
    "body.Order.Head.transformList(i, v, i)": ["Qty"],
    "body.Order.Head.map(h, h.Qty)": [1],
}


async def test_the_shape_says_what_is_counted() -> None:
    assert dict(zip(COUNTS, await values_of(list(COUNTS)), strict=True)) == COUNTS


SCHEMA = {
    "properties": {
        "qty": {"type": "integer"},
        "tags": {"type": "array", "items": {"type": "string"}},
        "lines": {"type": "array", "items": {"properties": {"qty": {"type": "integer"}}}},
    }
}
OF_JSON = {"contracts/order@1.json": json.dumps(SCHEMA)}


async def test_one_json_value_in_the_place_of_a_list_is_one_item() -> None:
    body, read = '{"tags": "urgent", "lines": {"qty": "2", "sku": "A"}}', '{ read = "json", shape = "order@1" }'
    expressions = ["size(body.tags)", "size(body.lines)", '"urgent" in body.tags', "body.lines[*].qty", "body.lines"]
    assert await values_of(expressions, body, read, files=OF_JSON) == [1, 1, True, [2], {"qty": 2, "sku": "A"}]


async def test_a_shape_lets_no_wrong_json_value_pass_a_check() -> None:
    steps = '{ read = "json", shape = "order@1" }, { check = "order@1" }'
    assert await sent('{"qty": 2, "tags": ["a"]}', steps, files=OF_JSON) == ['{"qty": 2, "tags": ["a"]}']
    assert 'not of type "integer"' in (await sent('{"qty": "2"}', steps, files=OF_JSON))[0]


async def test_a_changed_json_body_is_checked_and_written_with_its_types() -> None:
    change = """{ set = { "body.qty" = 'int(body.qty)' } }"""
    steps = f'{{ read = "json", shape = "order@1" }}, {change}, {{ check = "order@1" }}, {{ write = "json" }}'
    assert await sent('{"qty": "2"}', steps, files=OF_JSON) == ['{"qty":2}']


async def test_a_json_schema_checks_the_typed_values_of_xml() -> None:
    files = {"contracts/order@1.json": json.dumps({"properties": {"R": {"type": "object", **SCHEMA}}})}
    assert await sent("<R><qty>2</qty></R>", f'{READ}, {{ check = "order@1" }}', files=files) == ["<R><qty>2</qty></R>"]


@pytest.mark.parametrize("before", ["", """{ set = { "header.x" = '"1"' } }, """])
@pytest.mark.parametrize("after", ["", ', order_by = "{body.Qty}"'])
async def test_parts_have_the_types_and_the_marks(before: str, after: str) -> None:
    split = f"""{{ split = "body.Order.Line", carry = {{ hot = 'body.Order.Hot', n = 'size(body.Order.Serial)' }}{after} }}"""
    rules = "[map.m]\nqty = 'body.Qty'\nserials = 'size(body.Serial)'\nhot = 'parent.hot'\nn = 'parent.n'"
    found = await sent(ORDER, f'{READ}, {before}{split}, {{ map = "m" }}, {{ write = "json" }}', rules, CONTRACTS)
    assert found == ['{"qty":5,"serials":1,"hot":true,"n":1}']


async def test_a_changed_part_keeps_its_other_spellings() -> None:
    change = """{ set = { "body.Serial" = '"C"' } }"""
    [found] = await sent(
        ORDER, f'{READ}, {{ split = "body.Order.Line" }}, {change}, {{ write = "xml" }}', "", CONTRACTS
    )
    assert found.endswith("<Qty>05</Qty><Serial>C</Serial></Line>")


async def test_a_target_can_read_with_a_shape() -> None:
    more = f"""do = [{READ}, {{ map = "m" }}, {{ write = "json" }}]\n[map.m]\nhot = 'body.Order.Hot'"""
    assert await sent(ORDER, "", more, CONTRACTS) == ['{"hot":true}']


@pytest.mark.slow
@pytest.mark.parametrize(
    ("read", "finding"),
    [
        (READ, ""),
        ('{ read = "xml", shape = "ordre@1" }', 'there is no contract "ordre@1"'),
        ('{ read = "xml", shape = "order@1", mode = "jsonml" }', "no effect with jsonml"),
        ('{ read = "json", types = { a = "day" } }', "date"),
        ('{ read = "edifact", types = { "QTY.1.2" = "int" } }', "ediNumber"),
    ],
)
def test_check_knows_the_contract_of_a_shape(read: str, finding: str, tmp_path: Path) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts/order@1.xsd").write_text(XSD)
    route = f'[route.a]\nfrom = {{ file = "in" }}\ndo = [{read}]\nto = ["out"]'
    (tmp_path / "routes.toml").write_text(HEAD + route)
    code, output = run_command("check", "-f", str(tmp_path / "routes.toml"))
    assert bool(code) == bool(finding), output
    assert finding in output if finding else "order@1" not in output


@pytest.mark.slow
def test_explain_and_test_read_with_the_shape(tmp_path: Path) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts/order@1.xsd").write_text(XSD)
    (tmp_path / "order.xml").write_text(ORDER)
    route = f"""[route.a]
        from = {{ file = "in" }}
        do = [{READ}, {{ keep = 'size(body.Order.Serial) == 1 && body.Order.Hot', reason = "several" }}]
        to = ["out"]
        [[test]]
        name = "one serial number"
        route = "a"
        given = {{ file = "order.xml" }}
        expect = {{ delivered = {{ out = 1 }} }}"""
    (tmp_path / "routes.toml").write_text(HEAD + route)
    code, output = run_command("test", "-f", str(tmp_path / "routes.toml"))
    assert code == 0, output
    _, output = run_command("explain", "a", str(tmp_path / "order.xml"), "-f", str(tmp_path / "routes.toml"))
    assert "out" in output
    assert "several" not in output


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "split", "logged"),
    [
        ("lines.quantiy", "", 'reached nothing in 1 of 1 messages; did you mean "quantity"?'),
        ("lines.quantiy", ', { split = "body.lines" }', 'reached nothing in 1 of 1 messages; did you mean "quantity"?'),
        ("quantity", "", "reached nothing in 10 of 10 messages"),
        ("lines.quantity", "", ""),
        ("lines.quantity", ', { split = "body.lines" }', ""),
    ],
)
async def test_a_path_of_types_that_never_occurs_is_logged(
    path: str, split: str, logged: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with open_harness(route_config(f'{{ read = "json", types = {{ "{path}" = "int" }} }}{split}')) as bus:
        for _ in range(10):
            await bus.send("r", '{"lines": [{"quantity": 1}]}')
        await bus.advance(1)
    lines = [line for line in caplog.messages if "reached nothing" in line]
    assert lines[:1] == ([f"types: {path} {logged}"] if logged else [])


@pytest.mark.slow
@pytest.mark.parametrize("split", ["", '{ split = "body.items" }, '])
async def test_an_unquoted_code_of_yaml_keeps_its_letters(split):
    codes = ["1E2", "+49", "0x1F", ".5", "TRUE", "1.10", "7"]
    steps = f'{{ read = "yaml", types = {{ "items.code" = "text" }} }}, {split}{{ write = "json" }}'
    async with open_harness(route_config(steps)) as bus:
        await bus.send("r", "items:\n" + "".join(f"- {{code: {code}, n: +49}}\n" for code in codes))
        await bus.settled()
        found = [json.loads(body) for body in bus.targets["out"].bodies]
    items = found if split else found[0]["items"]
    assert sorted(items, key=lambda item: item["code"]) == [{"code": code, "n": 49} for code in sorted(codes)]
