"""The orders of the customers, and the changes that Debezium reports."""

import base64
import json
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple

from support.debezium import event

ARTICLES = ("BOLT", "NUT", "PRESS")
CHANGES = 5
"""The number of prices for each article."""


class Order(NamedTuple):
    number: str
    customer: str
    lines: dict[str, int]

    @property
    def cents(self) -> int:
        return 250 * sum(self.lines.values())


def make_orders(count: int, customers: int) -> list[Order]:
    """The orders of a customer follow each other, and no two orders have the same total."""
    return [
        Order(f"O-{n}", f"C-{n * customers // count}", {ARTICLES[n % 3]: n + 1, ARTICLES[(n + 1 + n % 2) % 3]: 1})
        for n in range(count)
    ]


def write_orders(folder: Path, orders: list[Order]) -> None:
    """Every other order is an XML file, and the rest is one CSV file."""
    folder.mkdir()
    for order in orders[::2]:
        buyer = f'<Buyer id="{order.customer}"><Name>Firm {order.customer}</Name><City>Graz</City></Buyer>'
        lines = "".join(f"<Line><Sku>{sku}</Sku><Qty>{qty}</Qty></Line>" for sku, qty in order.lines.items())
        (folder / f"{order.number}.xml").write_text(f'<Order id="{order.number}">{buyer}{lines}</Order>')
    rows = [
        f"{order.number},{order.customer},Firm {order.customer},Graz,{sku},{qty}\n"
        for order in orders[1::2]
        for sku, qty in order.lines.items()
    ]
    (folder / "orders.csv").write_text("order,customer,name,city,sku,qty\n" + "".join(rows))


def price_of(article: int, change: int) -> Decimal:
    return Decimal(f"{article}.{change:02}")


def price_changes() -> list[tuple[int, str]]:
    """The key and the value of each record, oldest first."""
    return [
        (article, json.dumps(event("u", {"template": article, "list_price": _encode(price_of(article, change))})))
        for change in range(1, CHANGES + 1)
        for article in range(1, len(ARTICLES) + 1)
    ]


def stock_moves() -> list[tuple[int, str]]:
    return [
        (article, json.dumps(event("u", {"product": article, "state": state})))
        for state in ("draft", "done")
        for article in range(1, len(ARTICLES) + 1)
    ]


def _encode(price: Decimal) -> dict[str, Any]:
    """Debezium's form of a `numeric` without a scale."""
    return {"scale": 2, "value": base64.b64encode(int(price * 100).to_bytes(4, "big")).decode()}
