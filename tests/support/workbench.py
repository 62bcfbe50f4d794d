"""An invoice with its wanted result, and the requests of the workbench."""

from __future__ import annotations

import base64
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


def document(content: str | bytes, name: str = "") -> dict[str, Any]:
    return {"name": name, "data": base64.b64encode(content.encode() if isinstance(content, str) else content).decode()}


def sample(content: str | bytes = INVOICE, wanted: str | bytes = "", name: str = "invoice.xml") -> dict[str, Any]:
    return {**document(content, name), "wanted": {"": document(wanted, "wanted")} if wanted else {}}


def edited(opened: dict[str, Any], old: str = "", new: str = "", **more: Any) -> dict[str, Any]:
    """The request for an opened route, with a change of its text."""
    assert old in opened["text"]
    fields = {name: opened[name] for name in ("route", "file", "sections")}
    return {**fields, "text": opened["text"].replace(old, new, 1), **more}
