"""An order, from XML and from JSON, by hand: the fastest way that Python has, lxml and msgspec."""

import msgspec
from lxml import etree


class Line(msgspec.Struct):
    sku: str
    qty: int
    price: float


class Order(msgspec.Struct):
    id: str
    country: str
    customer: str
    total: float
    lines: list[Line]

    def queue(self) -> str:
        if self.total >= 10_000:
            return "big"
        return "local" if self.country in ("DE", "AT", "CH") else "rest"


class Customer(msgspec.Struct):
    name: str


class ShopOrder(msgspec.Struct):
    """As it comes over HTTP."""

    id: str
    country: str
    customer: Customer
    total: float
    lines: list[Line]

    def order(self) -> Order:
        return Order(self.id, self.country, self.customer.name, self.total, self.lines)


encode = msgspec.json.Encoder().encode
decode = msgspec.json.Decoder(ShopOrder).decode


def parse(body: bytes) -> Order:
    """Raises for what is no order."""
    order = etree.fromstring(body)
    return Order(
        id=order.get("id"),
        country=order.findtext("Country"),
        customer=order.findtext("Customer/Name"),
        total=float(order.findtext("Total")),
        lines=[
            Line(sku=line.findtext("Sku"), qty=int(line.findtext("Qty")), price=float(line.findtext("Price")))
            for line in order.iterfind("Lines/Line")
        ],
    )
