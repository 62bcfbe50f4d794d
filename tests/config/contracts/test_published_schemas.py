"""Schemas load as they are published, with their folders. Most layouts are from bug reports of other products."""

import gc
import json
import shutil
import weakref
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support.contract_messages import message
from support.paths import SCHEMAS

from esb.cli.authoring.contracts import contracts
from esb.config.contracts.contract import CompiledSchemas, Contract
from esb.config.contracts.folder import ContractFolder
from esb.config.contracts.sensitive_fields import sensitive_fields
from esb.errors import OptionError

XS = 'xmlns:xs="http://www.w3.org/2001/XMLSchema"'
PREFIXES = 'xmlns:a="urn:a" xmlns:b="urn:b"'
ID = '<xs:simpleType name="Id"><xs:restriction base="xs:int"/></xs:simpleType>'
OTHER = '<xs:simpleType name="Other"><xs:restriction base="xs:date"/></xs:simpleType>'
GOOD, BAD = (f'<a:Doc xmlns:a="urn:a"><ID>{value}</ID><End/></a:Doc>'.encode() for value in "1x")
Files = Mapping[str, Any]


def xsd(namespace: str, *parts: str, prefixes: str = f"{XS} {PREFIXES}") -> str:
    target = f'targetNamespace="urn:{namespace}"' if namespace else ""
    return "\n".join([f"<xs:schema {prefixes} {target}>", *parts, "</xs:schema>"])


def doc(type_: str = "b:Id", more: str = "") -> str:
    content = f'<xs:sequence><xs:element name="ID" type="{type_}"/><xs:element name="End"/></xs:sequence>{more}'
    return f'<xs:element name="Doc"><xs:complexType>{content}</xs:complexType></xs:element>'


def include(location: str) -> str:
    return f'<xs:include schemaLocation="{location}"/>'


def imports(namespace: str, location: str = "") -> str:
    return f'<xs:import namespace="urn:{namespace}" ' + (f'schemaLocation="{location}"/>' if location else "/>")


def wsdl(*schemas: str, head: str = "") -> str:
    start = f'<definitions xmlns="http://schemas.xmlsoap.org/wsdl/" {XS} {PREFIXES}>'
    return f"{start}{head}<types>{''.join(schemas)}</types></definitions>"


def load(tmp_path: Path, files: Files, name: str = "doc@1") -> Contract:
    for file, content in files.items():
        path = tmp_path / "contracts" / file
        path.parent.mkdir(parents=True, exist_ok=True)
        text = json.dumps(content) if isinstance(content, dict) else content
        path.write_bytes(text.encode() if isinstance(text, str) else text)
    return ContractFolder(tmp_path / "contracts").get(name)


def assert_is_used(contract: Contract) -> None:
    assert contract.check(message(GOOD)) == []
    assert [problem.place for problem in contract.check(message(BAD))] == ["body.Doc.ID"]
    assert contract.shape.at(["Doc", "ID"]).type == "int"
    assert contract.order is not None
    assert contract.order.apply(GOOD.replace(b"<ID>1</ID><End/>", b"<End/><ID>1</ID>")) == GOOD


STANDARD = {
    "std/main/doc.xsd": xsd("a", imports("b", "../common/b.xsd"), doc()),
    "std/common/b.xsd": xsd("b", include("id.xsd")),
    "std/common/id.xsd": xsd("b", ID),
}
DOCTYPE = """<!DOCTYPE schema PUBLIC "-//W3C//DTD XMLSchema 200102//EN" "XMLSchema.dtd" [
<!ATTLIST schema xmlns:b CDATA #FIXED "urn:b"><!ENTITY own 'urn:b'><!ENTITY % p ''>]>"""
LANGUAGE = '<xs:import namespace="http://www.w3.org/XML/1998/namespace" schemaLocation="https://example.org/xml.xsd"/>'


def importing(location: str, file: str, content: str | bytes = xsd("b", ID)) -> Files:
    return {"doc@1.xsd": xsd("a", imports("b", location), doc()), file: content}


LAYOUTS: dict[str, Files] = {
    "a chameleon": {"doc@1.xsd": xsd("a", include("c/id.xsd"), doc("a:Id")), "c/id.xsd": xsd("", ID)},
    "a chameleon that uses a type of its includer": {
        "doc@1.xsd": xsd("a", include("c/doc.xsd"), ID),
        "c/doc.xsd": xsd("", doc("Id")),
    },
    "a chameleon in two namespaces": {
        "doc@1.xsd": xsd("a", include("c/id.xsd"), imports("b", "c/b.xsd"), doc()),
        "c/b.xsd": xsd("b", include("id.xsd")),
        "c/id.xsd": xsd("", ID),
    },
    "circular imports": importing("c/b.xsd", "c/b.xsd", xsd("b", imports("a", "../doc@1.xsd"), ID)),
    "circular includes, and a file that includes itself": {
        **importing("c/b.xsd", "c/b.xsd", xsd("b", include("b.xsd"), include("./id.xsd"))),
        "c/id.xsd": xsd("b", include("../c/b.xsd"), ID),
    },
    "one namespace from two files": {
        "doc@1.xsd": xsd("a", imports("b", "c/one.xsd"), imports("b", "c/two.xsd"), doc()),
        "c/one.xsd": xsd("b", OTHER),
        "c/two.xsd": xsd("b", ID),
    },
    "two copies of one schema": {
        **STANDARD,
        "doc@1.xsd": xsd("", imports("a", "std/main/doc.xsd"), imports("b", "copy/b.xsd")),
        "copy/b.xsd": STANDARD["std/common/b.xsd"],
        "copy/id.xsd": STANDARD["std/common/id.xsd"],
    },
    "an import without a location": {
        "doc@1.xsd": xsd("", imports("a", "c/doc.xsd"), imports("b", "c/b.xsd")),
        "c/doc.xsd": xsd("a", imports("b"), doc()),
        "c/b.xsd": xsd("b", ID),
    },
    "an address whose namespace another file has": {
        "doc@1.xsd": xsd("", imports("a", "c/doc.xsd"), imports("b", "c/b.xsd")),
        "c/doc.xsd": xsd("a", imports("b", "https://example.org/b.xsd"), doc()),
        "c/b.xsd": xsd("b", ID),
    },
    "a copy of an address": importing("https://example.org/x/b.xsd", "example.org/x/b.xsd"),
    "an escaped blank": importing("Common%20Types/b.xsd", "Common Types/b.xsd"),
    "a blank and an umlaut": importing(" Größe 2/b.xsd ", "Größe 2/b.xsd"),
    "backslashes": importing(r".\c\b.xsd", "c/b.xsd"),
    "a byte order mark": importing("c/b.xsd", "c/b.xsd", "\ufeff" + xsd("b", ID)),
    "UTF-16": importing("c/b.xsd", "c/b.xsd", xsd("b", ID).encode("utf-16")),
    "the DOCTYPE of xmldsig": importing(
        "c/b.xsd", "c/b.xsd", DOCTYPE + xsd("b", ID).replace('Namespace="urn:b', 'Namespace="&own;')
    ),
    "xml:lang without its file": {"doc@1.xsd": xsd("a", LANGUAGE, ID, doc("a:Id", '<xs:attribute ref="xml:lang"/>'))},
    "a redefinition": {
        **importing("c/b.xsd", "c/id.xsd", xsd("b", ID)),
        "c/b.xsd": xsd("b", f'<xs:redefine schemaLocation="id.xsd">{ID.replace("xs:int", "b:Id")}</xs:redefine>'),
    },
    "a location that begins at the folder of the contracts": {
        **importing("c/b.xsd", "c/b.xsd", xsd("b", include("c/id.xsd"))),
        "c/id.xsd": xsd("b", ID),
    },
    "a file of the same name in the folder of the contracts": {
        **importing("c/b.xsd", "c/b.xsd", xsd("b", include("id.xsd"))),
        "c/id.xsd": xsd("b", ID),
        "id.xsd": xsd("b", ID.replace("xs:int", "xs:date")),
    },
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_set_of_xml_schemas_checks_orders_and_gives_a_shape(tmp_path: Path, layout: str) -> None:
    assert_is_used(load(tmp_path, LAYOUTS[layout]))


@pytest.mark.parametrize("namespace", ["", "a", "mine"])
@pytest.mark.parametrize("link", ["include", "import", 'import namespace="urn:a"'])
def test_a_file_that_declares_nothing_points_to_a_schema_in_any_way(tmp_path: Path, namespace: str, link: str) -> None:
    pointer = xsd(namespace, f'<xs:{link} schemaLocation="std/main/doc.xsd"/>')
    contract = load(tmp_path, {"doc@1.xsd": pointer, **STANDARD, "std/x@1.xsd": pointer})
    assert_is_used(contract)
    assert [file.name for file in contract.files] == ["doc@1.xsd", "doc.xsd", "b.xsd", "id.xsd"]
    assert ContractFolder(tmp_path / "contracts").names() == ["doc@1"]


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (xsd("b", "", include("gone.xsd")), "c/b.xsd, line 3: it refers to gone.xsd, which is not in contracts/"),
        (xsd("b", include("../../b.xsd")), "c/b.xsd, line 2: it refers to ../../b.xsd, which is not in contracts/"),
        (xsd("b", "<!--\n\n-->", ID.replace("xs:int", "b:Gone")), "c/b.xsd, line 5: .*Gone"),
        (xsd("b", "<xs:element>"), "c/b.xsd, line 3: Opening and ending tag mismatch"),
        ("<html/>", "c/b.xsd, line 1: its root is html"),
        (xsd("b", "", include("../doc@1.xsd"), ID), "c/b.xsd, line 3: .*namespace"),
        (xsd("other", ID), "used: line 3: .*Id"),
    ],
)
def test_a_fault_is_named_with_its_file_and_line(tmp_path: Path, content: str, expected: str) -> None:
    (tmp_path / "b.xsd").write_text(xsd("b", ID))
    with pytest.raises(OptionError, match=expected) as caught:
        load(tmp_path, importing("c/b.xsd", "c/b.xsd", content))
    assert caught.value.problems[0].code == "E233"


@pytest.mark.parametrize("namespace", ["", "a"])
@pytest.mark.parametrize("link", ["include", "import", 'import namespace="urn:a"'])
def test_a_pointer_to_a_missing_file_is_refused(tmp_path: Path, namespace: str, link: str) -> None:
    with pytest.raises(OptionError, match=r"line 2: it refers to std/dok\.xsd, which is not in contracts/"):
        load(tmp_path, {"doc@1.xsd": xsd(namespace, f'<xs:{link} schemaLocation="std/dok.xsd"/>')})


def test_an_entity_of_a_schema_reads_no_file(tmp_path: Path) -> None:
    (tmp_path / "id.xml").write_text(ID.replace("<xs:simpleType", f"<xs:simpleType {XS}"))
    doctype = f'<!DOCTYPE s [<!ENTITY id SYSTEM "{(tmp_path / "id.xml").as_uri()}">]>'
    with pytest.raises(OptionError, match="Entity 'id' not defined"):
        load(tmp_path, importing("c/b.xsd", "c/b.xsd", doctype + xsd("b", "&id;")))


WSDLS: dict[str, Files] = {
    "prefixes of the definitions": {"erp/s.wsdl": wsdl(xsd("a", ID, doc("a:Id"), prefixes=""))},
    "several schemas": {"erp/s.wsdl": wsdl(xsd("a", imports("b"), doc()), xsd("b", ID))},
    "imports of imports": {"erp/s.wsdl": wsdl(xsd("", imports("a", "../std/main/doc.xsd"))), **STANDARD},
    "an imported WSDL with other prefixes": {
        "erp/s.wsdl": wsdl(xsd("a", imports("b"), doc()), head='<import namespace="urn:b" location="more/b.wsdl"/>'),
        "erp/more/b.wsdl": wsdl(xsd("b", ID, prefixes='xmlns:a="urn:b"')),
    },
}


@pytest.mark.parametrize("layout", WSDLS)
def test_an_element_of_a_wsdl_is_a_contract(tmp_path: Path, layout: str) -> None:
    assert_is_used(load(tmp_path, WSDLS[layout], "erp/s.wsdl#Doc"))


def test_a_wsdl_contract_takes_only_its_own_element(tmp_path: Path) -> None:
    files = {"s.wsdl": wsdl(xsd("a", ID, doc("a:Id"), '<xs:element name="Answer"/>'))}
    contract = load(tmp_path, files, "contracts/s.wsdl#{urn:a}Doc")
    [problem] = contract.check(message(b'<Answer xmlns="urn:a"/>'))
    assert problem.message == "the root must be {urn:a}Doc, not {urn:a}Answer"
    assert contract.shape.lacks("Answer")


@pytest.mark.parametrize(
    ("name", "code", "expected"),
    [
        ("s.wsdl#Dok", "E232", 'did you mean "Doc"'),
        ("s.wsdl", "E232", "Broken, Doc"),
        ("s.wsdl#Doc", "E232", "write #{urn:a}Doc or #{urn:b}Doc"),
        ("s.wsdl#Broken", "E233", "Gone"),
        ("t.wsdl#Doc", "E232", "file not found"),
        ("../out.wsdl#Doc", "E232", "file not found"),
        ("/out.wsdl#Doc", "E232", "file not found"),
        ("in.wsdl#Doc", "E233", "../out.wsdl is not in contracts/"),
    ],
)
def test_a_wrong_element_of_a_wsdl_is_refused(tmp_path: Path, name: str, code: str, expected: str) -> None:
    content = wsdl(xsd("a", doc(), '<xs:element name="Broken" type="a:Gone"/>'), xsd("b", ID, doc()))
    files = {"s.wsdl": content, "../out.wsdl": content, "in.wsdl": wsdl(head='<import location="../out.wsdl"/>')}
    with pytest.raises(OptionError) as caught:
        load(tmp_path, files, name)
    [problem] = caught.value.problems
    assert problem.code == code
    assert expected in f"{problem.message} {problem.hint}"


def order(reference: str, own_id: str = "") -> dict[str, Any]:
    return {"properties": {"id": {"$ref": reference}}} | ({"$id": own_id} if own_id else {})


NUMBER = {"type": "integer"}
JSON_LAYOUTS: dict[str, Files] = {
    "a neighbour": {"v2/doc.json": order("id.json"), "v2/id.json": NUMBER, "id.json": {"type": "string"}},
    "a chain of folders": {
        "v2/doc.json": order("../c/a.json#/$defs/x"),
        "c/a.json": {"$defs": {"x": {"$ref": "d/id.json"}}},
        "c/d/id.json": NUMBER,
    },
    "an escaped blank": {"v2/doc.json": order("my%20id.json"), "v2/my id.json": NUMBER},
    "an id that is an address": {
        "v2/doc.json": order("../c/id.json", "https://example.org/v2/doc.json"),
        "c/id.json": NUMBER,
    },
    "ids that are not the names of the files": {
        "v2/doc.json": order("/schemas/id", "https://example.org/schemas/doc"),
        "v2/id.schema.json": {"$id": "https://example.org/schemas/id", **NUMBER},
    },
    "ids that are paths": {
        "v2/doc.json": order("/schemas/v2/core/id.json", "/schemas/v2/doc.json"),
        "v2/core/id.json": {"$id": "/schemas/v2/core/id.json", **NUMBER},
    },
    "two versions with the same ids": {
        "v2/doc.json": order("urn:example:id"),
        "v1/c/id.json": {"$id": "urn:example:id", "type": "string"},
        "v2/c/id.json": {"$id": "urn:example:id", **NUMBER},
        "v1/broken.json": "{",
    },
}


@pytest.mark.parametrize("layout", JSON_LAYOUTS)
def test_a_reference_of_json_schema_begins_at_its_own_file(tmp_path: Path, layout: str) -> None:
    contract = load(tmp_path, {"doc@1.json": {"$ref": "v2/doc.json"}, **JSON_LAYOUTS[layout]})
    assert [[problem.place for problem in contract.check(message({"id": id_}))] for id_ in (1, "x")] == [
        [],
        ["body.id"],
    ]
    assert contract.shape.at(["id"]).type == "int"


def test_a_class_in_a_subfolder_hides_its_field(tmp_path: Path) -> None:
    load(tmp_path, {"doc@1.json": {"$ref": "c/doc.json"}, "c/doc.json": {"properties": {"name": {"x-class": "pii"}}}})
    assert sensitive_fields(tmp_path / "contracts") == {"name": "pii"}


@pytest.mark.corpus
@pytest.mark.slow
def test_ubl_and_a_wsdl_load_as_they_are_published(tmp_path: Path) -> None:
    shutil.copytree(SCHEMAS, tmp_path / "contracts")
    ubl = load(tmp_path, {"doc@1.xsd": xsd("", include("ubl-2.1/maindoc/UBL-Invoice-2.1.xsd"))})
    invoices = sorted(SCHEMAS.parent.glob("real/cii-to-ubl/**/*.xml"))
    invoice = next(data for file in invoices if b"xsd:Invoice-2" in (data := file.read_bytes()))
    assert ubl.check(message(invoice)) == []
    assert ubl.check(message(invoice.replace(b"cbc:IssueDate", b"cbc:IssueDay")))
    assert ubl.shape.at(["Invoice", "IssueDate"]).type == "date"
    assert ubl.shape.at(["Invoice"]).fields()["IssueDate"].description.startswith("The date, assigned by the sender")
    service = load(tmp_path, {}, "wsdl/OrderFulfillment.wsdl#putShippingOrder")
    assert service.shape.at(["putShippingOrder", "order", "orderItem", "quantity"]).type == "int"


WITH_PARTS = {
    **STANDARD,
    "std/main/doc.xsd": xsd("a", imports("b", "../common/b.xsd"), include("more.xsd"), doc()),
    "std/main/more.xsd": xsd("", '<xs:element name="Note"/>'),
    "std/common/id.xsd": xsd("b", ID, '<xs:element name="ID" type="b:Id"/>'),
}
PART = b'<ID xmlns="urn:b">1</ID>'


def test_a_pointer_takes_only_the_roots_of_the_schema_that_it_includes(tmp_path: Path) -> None:
    contract = load(tmp_path, {"doc@1.xsd": xsd("", include("std/main/doc.xsd")), **WITH_PARTS})
    assert_is_used(contract)
    assert contract.check(message(b'<Note xmlns="urn:a"/>')) == []
    (problem,) = contract.check(message(PART))
    assert problem.message == "the root must be {urn:a}Doc or {urn:a}Note, not {urn:b}ID"
    assert list(contract.shape.fields()) == ["Doc", "Note"]


@pytest.mark.parametrize(
    "main",
    [xsd("", imports("a", "std/main/doc.xsd")), xsd("a", include("std/main/doc.xsd")), xsd("", include("c.xsd"))],
)
def test_other_schemas_take_each_global_element(tmp_path: Path, main: str) -> None:
    files = {"doc@1.xsd": main, "c.xsd": xsd("c", imports("a", "std/main/doc.xsd")), **WITH_PARTS}
    assert load(tmp_path, files).check(message(PART)) == []


def test_a_schema_that_is_no_longer_used_is_freed(tmp_path: Path) -> None:
    union = '<xs:simpleType name="Any"><xs:union memberTypes="xs:date a:Id"/></xs:simpleType>'
    contract = load(tmp_path, {"doc@1.xsd": xsd("a", ID, union, doc("a:Any"))})
    _, member = contract.shape.at(["Doc", "ID"]).limits["union"]
    left = weakref.ref(member.subtypes)
    del contract, member, _
    gc.collect()
    assert left() is None


def test_folders_of_one_configuration_compile_a_schema_once(tmp_path: Path) -> None:
    rules = '<schema xmlns="http://purl.oclc.org/dsdl/schematron"><pattern><rule context="a"><assert test="b">no b</assert></rule></pattern></schema>'
    load(tmp_path, {"doc@1.xsd": xsd("a", doc("xs:int")), "rules@1.sch": rules, "list@1.toml": "[field]\nid = {}"})
    compiled: CompiledSchemas = {}
    one, other = (ContractFolder(tmp_path / "contracts", compiled=compiled) for _ in range(2))
    assert [one.get(name) is other.get(name) for name in ("doc@1", "rules@1", "list@1")] == [True, True, False]


def test_the_list_of_contracts_has_the_elements_of_a_wsdl_that_are_in_use(tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(
        'include = ["more.toml"]\n# accepts = "a.wsdl#Old"\ndo = [{ check = "s/a.wsdl#{urn:a}Doc" }]'
    )
    (tmp_path / "more.toml").write_text("accepts = 'a.wsdl#Reply'\norder = 'a.wsdl#Reply'")
    output = CliRunner().invoke(contracts, ["list", "--json", "-f", str(tmp_path)]).output
    assert [row["name"] for row in json.loads(output)] == ["a.wsdl#Reply", "s/a.wsdl#{urn:a}Doc"]


def test_a_wsdl_without_an_element_shows_how_to_name_one(tmp_path: Path) -> None:
    with pytest.raises(OptionError) as caught:
        load(tmp_path, {"s.wsdl": wsdl(xsd("a", ID, doc("a:Id")))}, "s.wsdl")
    assert caught.value.problems[0].message == "a WSDL needs the name of an element, as in s.wsdl#NAME"


@pytest.mark.parametrize(
    ("wanted", "sent", "expected"),
    [
        ('name="ID"', "a:ID", "is not expected in the namespace urn:a; the schema has it in no namespace"),
        ('ref="a:ID"', "ID", "is not expected in no namespace; the schema has it in the namespace urn:a"),
        ('ref="a:ID"', "b:ID", "is not expected in the namespace urn:b; the schema has it in the namespace urn:a"),
        ('ref="a:ID"', "a:No", "This element is not expected"),
    ],
)
def test_an_element_in_a_wrong_namespace_is_named_so(tmp_path: Path, wanted: str, sent: str, expected: str) -> None:
    content = f'<xs:sequence><xs:element name="First" minOccurs="0"/><xs:element {wanted}/></xs:sequence>'
    schema = xsd(
        "a",
        '<xs:element name="ID"/>',
        f'<xs:element name="Doc"><xs:complexType>{content}</xs:complexType></xs:element>',
    )
    contract = load(tmp_path, {"s.wsdl": wsdl(schema)}, "s.wsdl#Doc")
    [problem] = contract.check(message(f"<a:Doc {PREFIXES}><{sent}/></a:Doc>".encode()))
    assert expected in problem.message


def test_the_list_of_contracts_has_the_files_without_a_version_that_are_in_use(tmp_path: Path) -> None:
    load(tmp_path, dict.fromkeys(("doc@1.xsd", "a.1.xsd", "b.wsdl", "unused.xsd"), xsd("a", doc("xs:int"))))
    (tmp_path / "routes.toml").write_text(
        'do = [{ read = "xml", shape = "a.wsdl#In" }, { order = "contracts/a.1.xsd" }, { order = "doc@1.xsd" }]\n'
        'wsdl = "contracts/b.wsdl"\nother = "https://example.org/c.wsdl"'
    )
    output = CliRunner().invoke(contracts, ["list", "--json", "-f", str(tmp_path)]).output
    assert [row["name"] for row in json.loads(output)] == ["doc", "a.1.xsd", "a.wsdl#In", "b.wsdl"]


@pytest.mark.parametrize(
    ("location", "outer", "codes"), [("b.xsd", "B", ["W425"]), ("./b.xsd", "B", []), ("b.xsd", "A", [])]
)
def test_a_location_that_names_two_different_files_is_a_warning(
    tmp_path: Path, location: str, outer: str, codes: list[str]
) -> None:
    schema = '<schema xmlns="http://www.w3.org/2001/XMLSchema">{}</schema>'.format
    files = {
        "doc@1.xsd": schema('<include schemaLocation="c/a.xsd"/>'),
        "c/a.xsd": schema(f'<include schemaLocation="{location}"/>'),
        "c/b.xsd": schema('<element name="A"/>'),
        "b.xsd": schema(f'<element name="{outer}"/>'),
    }
    assert [problem.code for problem in load(tmp_path, files).warnings] == codes


@pytest.mark.parametrize(
    ("namespace", "attributes", "is_misplaced"),
    [
        ("a", "", True),
        ("a", ' id="1"', True),
        ("a", ' id="1" xmlns="urn:a"', False),
        ("a", f' {XS} xmlns:i="http://www.w3.org/2001/XMLSchema-instance" i:type="xs:int"', True),
        ("", "", False),
    ],
)
def test_a_root_is_misplaced_only_if_the_check_refuses_it(
    tmp_path: Path, namespace: str, attributes: str, is_misplaced: bool
) -> None:
    contract = load(tmp_path, {"doc@1.xsd": xsd(namespace, '<xs:element name="Doc"/>')})
    document = f"<Doc{attributes}>1</Doc>".encode()
    assert contract.has_misplaced_element(document) is is_misplaced
    assert bool(contract.check(message(document))) is is_misplaced
