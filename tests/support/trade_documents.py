"""Seeded documents like those of trade, and what their conversions must give: an order in the manner of UBL, and a wide
CSV file. Each seed has other values and other optional parts. The jobs of benchmarks/peers use them too."""

from collections.abc import Mapping
from datetime import date, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Any

import msgspec
from lxml import etree

ID = "MSG00000000"
"""The id of every document. A benchmark replaces its digits."""
NAMESPACES = {
    None: "urn:example:trade:schema:xsd:Order-2",
    "cac": "urn:example:trade:schema:xsd:Aggregates-2",
    "cbc": "urn:example:trade:schema:xsd:Basics-2",
}
UNIT_CODES = {"piece": "C62", "kg": "KGM", "m": "MTR", "l": "LTR", "box": "XBX"}
WORDS = (
    "bolt", "nut", "washer", "hinge", "flange", "grün", "Größe", "steel", "brass", "zinc", "long", "short", "M8", "M12",
    "coated", "left", "right",
)  # fmt: skip
COUNTRIES = ("DE", "AT", "FR", "SE")
DAY_FORMAT = "%d.%m.%Y"

Values = Mapping[str, Any]
Element = etree._Element
write_json = msgspec.json.Encoder(decimal_format="number").encode


def draw_words(random: Random, count: int, share: float = 1.0) -> str:
    """So many words for this share of the calls, and else none."""
    return " ".join(random.choices(WORDS, k=count)) if random.random() < share else ""


def draw_day(random: Random) -> date:
    return date(2026, 1, 1) + timedelta(days=random.randrange(365))


def draw_order(seed: int, line_count: int = 50) -> dict[str, Any]:
    """An order in the form that it has as JSON."""
    random = Random(seed)
    issued = draw_day(random)
    lines = [_draw_line(random, position) for position in range(1, line_count + 1)]
    return {
        "id": ID,
        "currency": "EUR",
        "reference": f"R{seed}",
        "buyerId": str(random.randrange(10**12)),
        "buyer": f"{draw_words(random, 2)} & Co",
        "street": draw_words(random, 2),
        "city": draw_words(random, 1),
        "zip": str(random.randrange(10_000, 99_999)),
        "country": random.choice(COUNTRIES),
        "sellerId": str(random.randrange(10**12)),
        "seller": f"{draw_words(random, 2)} & Co",
        "sellerCity": draw_words(random, 1),
        "sellerCountry": random.choice(COUNTRIES),
        "issued": issued,
        "payBy": issued + timedelta(days=30),
        "note": draw_words(random, 8, share=0.5),
        "mail": "buyer@example.org" if random.random() < 0.7 else "",
        "total": sum(line["net"] for line in lines),
        "count": line_count,
        "lines": lines,
    }


def _draw_line(random: Random, position: int) -> dict[str, Any]:
    quantity = random.randrange(1, 40)
    price = Decimal(random.randrange(100, 9000)).scaleb(-2)
    return {
        "position": position,
        "sku": f"A-{random.randrange(100_000)}",
        "name": draw_words(random, 3),
        "note": draw_words(random, 4, share=0.3),
        "qty": quantity,
        "unit": random.choice(list(UNIT_CODES)),
        "price": price,
        "net": quantity * price,
        "vat": random.choice([7, 19]),
        "due": draw_day(random).strftime(DAY_FORMAT),
    }


def _leaf(name: str, value: object, **attributes: str) -> Element:
    element = etree.Element(etree.QName(NAMESPACES["cbc"], name), attributes)
    element.text = str(value)
    return element


def _group(name: str, *children: Element) -> Element:
    element = etree.Element(etree.QName(NAMESPACES["cac"], name))
    element.extend(children)
    return element


def build_order(order: Values) -> Element:
    """The order with only its required elements, as the conversion from JSON gives it."""
    address = [
        _leaf("StreetName", order["street"]),
        _leaf("CityName", order["city"]),
        _leaf("PostalZone", order["zip"]),
    ]
    buyer = _build_party(order["buyerId"], order["buyer"], address, order["country"])
    seller_address = [_leaf("CityName", order["sellerCity"])]
    seller = _build_party(order["sellerId"], order["seller"], seller_address, order["sellerCountry"])
    head = [
        _leaf("ID", order["id"]),
        _leaf("IssueDate", order["issued"]),
        _leaf("DocumentCurrencyCode", order["currency"]),
        _leaf("CustomerReference", order["reference"]),
        _group("BuyerCustomerParty", buyer),
        _group("SellerSupplierParty", seller),
        _group("AnticipatedMonetaryTotal", _leaf("PayableAmount", order["total"], currencyID=order["currency"])),
    ]
    root = etree.Element(etree.QName(NAMESPACES[None], "Order"), nsmap=NAMESPACES)
    root.extend(head)
    root.extend(_group("OrderLine", _build_line(line, order["currency"])) for line in order["lines"])
    return root


def _build_party(endpoint: str, name: str, address: list[Element], country: str) -> Element:
    return _group(
        "Party",
        _leaf("EndpointID", endpoint),
        _group("PartyName", _leaf("Name", name)),
        _group("PostalAddress", *address, _group("Country", _leaf("IdentificationCode", country))),
    )


def _build_line(line: Values, currency: str) -> Element:
    due = datetime.strptime(line["due"], DAY_FORMAT).date()
    return _group(
        "LineItem",
        _leaf("ID", line["position"]),
        _leaf("Quantity", line["qty"], unitCode=UNIT_CODES[line["unit"]]),
        _leaf("LineExtensionAmount", line["net"], currencyID=currency),
        _group("Delivery", _leaf("LatestDeliveryDate", due)),
        _group("Price", _leaf("PriceAmount", line["price"], currencyID=currency)),
        _group(
            "Item",
            _leaf("Name", line["name"]),
            _group("SellersItemIdentification", _leaf("ID", line["sku"])),
            _group("ClassifiedTaxCategory", _leaf("Percent", line["vat"])),
        ),
    )


def write_full_order(order: Values) -> bytes:
    """The order as a partner sends it: indented, with optional parts, and with parts that no map reads. With 50 lines
    it has 43 kB."""
    random = Random(order["reference"])
    root = build_order(order)
    if order["note"]:
        root.find("{*}IssueDate").addnext(_leaf("Note", order["note"]))
    root.find("{*}SellerSupplierParty").addnext(_group("Delivery", _leaf("LatestDeliveryDate", draw_day(random))))
    for party in root.findall("*/{*}Party"):
        party.find("{*}EndpointID").set("schemeID", "0088")
        if order["mail"]:
            party.append(
                _group("Contact", _leaf("Name", draw_words(random, 2)), _leaf("ElectronicMail", order["mail"]))
            )
    for element, line in zip(root.findall("{*}OrderLine"), order["lines"], strict=True):
        if line["note"]:
            element.insert(0, _leaf("Note", line["note"]))
        _add_details(element.find("*/{*}Item"), random)
    etree.indent(root, "\t")
    return b'<?xml version="1.0" encoding="UTF-8"?>\n' + etree.tostring(root, encoding="utf-8")


def _add_details(item: Element, random: Random) -> None:
    item.find("{*}ClassifiedTaxCategory").insert(0, _leaf("ID", "S"))
    if random.random() < 0.5:
        item.insert(0, _leaf("Description", draw_words(random, 6)))
    for _ in range(random.choice([0, 0, 0, 1, 2])):
        item.append(_group("ItemProperty", _leaf("Name", draw_words(random, 1)), _leaf("Value", draw_words(random, 1))))


def draw_rows(seed: int, count: int = 100) -> list[dict[str, Any]]:
    """Rows of 30 columns, in the form that they have as JSON."""
    random = Random(seed)
    return [_draw_row(random, position) for position in range(count)]


def _draw_row(random: Random, position: int) -> dict[str, Any]:
    return {
        "text0": f"{ID}-{position}",
        **{f"text{column}": draw_words(random, 2) for column in range(1, 17)},
        **{f"amount{column}": Decimal(random.randrange(999_900)).scaleb(-2) for column in range(6)},
        **{f"count{column}": random.randrange(5000) for column in range(3)},
        **{f"day{column}": draw_day(random) for column in range(3)},
        "unit": random.choice(list(UNIT_CODES)),
    }


def write_csv(rows: list[dict[str, Any]]) -> bytes:
    """The rows as a German spreadsheet writes them, with the codes of the units."""
    lines = [list(rows[0])]
    for row in rows:
        coded = {**row, "unit": UNIT_CODES.get(row["unit"], row["unit"])}
        lines.append([_spell_cell(value) for value in coded.values()])
    return "".join(";".join(cells) + "\r\n" for cells in lines).encode()


def _spell_cell(value: object) -> str:
    if isinstance(value, Decimal):
        return str(value).replace(".", ",")
    return value.strftime(DAY_FORMAT) if isinstance(value, date) else str(value)
