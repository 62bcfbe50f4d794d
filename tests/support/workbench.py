"""An invoice with its wanted result, and the requests of the workbench."""

import base64
from pathlib import Path
from typing import Any

INVOICE = """<Invoice no="R-2041">
  <Issued>17.03.2027</Issued>
  <Partner role="seller"><Name>Nordholz AG</Name><City>Kiel</City></Partner>
  <Partner role="buyer"><Name>Tischlerei Weber</Name><City>Bonn</City></Partner>
  <Remark>&lt;img src=x onerror=alert(1)&gt;</Remark>
  <Position><Article>OAK-20</Article><Amount unit="MTR">14</Amount><Price>8.25</Price></Position>
  <Position><Article>GLUE-5</Article><Amount unit="LTR">3</Amount><Price>19.90</Price><Rebate>5</Rebate></Position>
</Invoice>"""
BOOKING = """{"number": "R-2041", "day": "2027-03-17", "customer": "Tischlerei Weber",
 "lines": [{"article": "OAK-20", "unit": "Meter", "quantity": 14}, {"article": "GLUE-5", "unit": "Liter", "quantity": 3}]}"""
MAPS = """# From the supplier's invoice
[map.invoice]
number = 'body.Invoice["@no"]'  # as printed
lines = { each = 'body.Invoice.Position', map = "line" }

[map.line]
article = 'item.Article'
"""
ROUTE = """[route.invoices]
from = { memory = "invoices" }
do = [{ read = "xml" }, { map = "invoice" }, { write = "json" }]
to = ["books"]
"""
CONFIG = f"""esb = 2
[defaults]
owner = "Accounts"

[target.books]
file = "out"

{ROUTE}
# Another team's route
[route.other]
from = {{ memory = "other" }}
to = ["books"]

{MAPS}"""
UNITS = '\n[lookup.units]\ncsv = "units.csv"\nkey = "code"\nvalue = "unit"\n'
NOTE_SCHEMA = """<schema xmlns="http://www.w3.org/2001/XMLSchema" xmlns:c="urn:c" targetNamespace="urn:n">
<import namespace="urn:c" schemaLocation="note/parts.xsd"/>
<element name="Note" type="c:Note"/>
</schema>"""
NOTE_PARTS = """<schema xmlns="http://www.w3.org/2001/XMLSchema" targetNamespace="urn:c" elementFormDefault="qualified">
<complexType name="Note"><sequence>
  <element name="Number" type="string">
    <annotation><documentation>The number of the &lt;b&gt;note&lt;/b&gt;.</documentation></annotation></element>
  <element name="Remark" type="string" minOccurs="0"/>
  <element name="Kind"><simpleType><restriction base="string">
    <enumeration value="goods"/><enumeration value="service"/></restriction></simpleType></element>
  <element name="Buyer"><complexType><sequence><element name="Name" type="string"/></sequence></complexType></element>
  <element name="Line" maxOccurs="unbounded"><complexType><sequence>
    <element name="Sku" type="string"/>
    <element name="Quantity"><complexType><simpleContent><extension base="decimal">
      <attribute name="unit" type="string" use="required"/></extension></simpleContent></complexType></element>
  </sequence></complexType></element>
</sequence></complexType>
</schema>"""
NOTE_ROUTE = """[map.note]
"let invoice" = 'body.Invoice'

[map.note.Note]
# GAP Note.Number: required
# GAP Note.Kind: required
# GAP Note.Line[].Sku: required

[route.invoices]
from = { file = "in" }
do = [{ read = "xml" }, { map = "note" }, { write = "xml", namespaces = { default = "urn:n", c = "urn:c" } }]
to = ["books"]

[target.books]
file = "out"
accepts = "note@1"
"""


def write_note_contract(folder: Path) -> None:
    (folder / "contracts/note").mkdir(parents=True)
    (folder / "contracts/note/parts.xsd").write_text(NOTE_PARTS)
    (folder / "contracts/note@1.xsd").write_text(NOTE_SCHEMA)


def document(content: str | bytes, name: str = "") -> dict[str, Any]:
    return {"name": name, "data": base64.b64encode(content.encode() if isinstance(content, str) else content).decode()}


def sample(content: str | bytes = INVOICE, wanted: str | bytes = "", name: str = "invoice.xml") -> dict[str, Any]:
    return {**document(content, name), "wanted": {"": document(wanted, "wanted")} if wanted else {}}


def edited(opened: dict[str, Any], old: str = "", new: str = "", **more: Any) -> dict[str, Any]:
    """The request for an opened route, with a change of its text."""
    assert old in opened["text"]
    fields = {name: opened[name] for name in ("route", "file", "sections")}
    return {**fields, "text": opened["text"].replace(old, new, 1), **more}
