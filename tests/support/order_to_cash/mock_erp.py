"""The part of Tryton's JSON-RPC that the job uses, in memory. Like Tryton, it takes a second sale with the same reference."""

import base64
from collections import defaultdict
from collections.abc import Sequence
from decimal import Decimal
from typing import Any

from support.servers.tryton import PASSWORD

Row = dict[str, Any]
SESSION = "Session " + base64.b64encode(b"admin:1:key").decode()


def encode_decimal(value: Decimal) -> Row:
    return {"__class__": "Decimal", "decimal": str(value)}


class MockErp:
    """It begins with the data of `tryton_company.py`."""

    def __init__(self, articles: Sequence[str]) -> None:
        self._tables: dict[str, list[Row]] = defaultdict(list)
        price = encode_decimal(Decimal("2.50"))
        for number, code in enumerate(articles, 1):
            self._insert("product.template", code=code)
            self._insert("product.product", code=code, list_price=price, default_uom=1, quantity=100.0 * number)

    async def call(self, request: Row, login: str) -> tuple[int, Any]:
        if request["method"] == "common.db.login":
            assert request["params"] == ["admin", {"password": PASSWORD}]
            return 200, {"id": request["id"], "result": [1, "key"]}
        if login != SESSION:
            return 401, None
        model, _, verb = request["method"].partition(".")[2].rpartition(".")
        *arguments, context = request["params"]
        assert context["company"] == 1
        own = getattr(self, f"_{verb}_{model.rpartition('.')[2]}", None)
        result = own(*arguments, context) if own else getattr(self, f"_{verb}")(model, *arguments)
        return 200, {"id": request["id"], "result": result}

    def _insert(self, model: str, **values: Any) -> int:
        number = len(self._tables[model]) + 1
        self._tables[model].append({"id": number, **values})
        return number

    def _row(self, model: str, number: int) -> Row:
        return self._tables[model][number - 1]

    def _search(self, model: str, domain: list[Any]) -> list[int]:
        wanted = [(field, value if operator == "in" else [value]) for field, operator, value in domain]
        return [row["id"] for row in self._tables[model] if all(row[field] in values for field, values in wanted)]

    def _read(self, model: str, ids: list[int], fields: list[str]) -> list[Row]:
        return [{field: self._row(model, number)[field] for field in ("id", *fields)} for number in ids]

    def _search_read(self, model: str, domain: list[Any], *options: Any) -> list[Row]:
        return self._read(model, self._search(model, domain), options[-1])

    def _create_party(self, parties: list[Row], context: Row) -> list[int]:
        (party,) = parties
        number = self._insert("party.party", code=party["code"], name=party["name"])
        ((_, (address,)),) = party["addresses"]
        self._insert("party.address", party=number, **address)
        return [number]

    def _create_sale(self, sales: list[Row], context: Row) -> list[int]:
        (sale,) = sales
        ((_, lines),) = sale["lines"]
        total = sum(Decimal(line["unit_price"]["decimal"]) * line["quantity"] for line in lines)
        new = {"state": "draft", "number": None, "invoice_state": "none", "invoices": []}
        return [self._insert("sale.sale", **sale, **new, total_amount=encode_decimal(total))]

    def _quote_sale(self, ids: list[int], context: Row) -> None:
        sale = self._row("sale.sale", *ids)
        if sale["state"] == "draft":
            sale.update(state="quotation", number=str(sale["id"]))

    def _confirm_sale(self, ids: list[int], context: Row) -> None:
        sale = self._row("sale.sale", *ids)
        if sale["state"] == "quotation":
            values = {"sales": sale["id"], "party": sale["party"], "total_amount": sale["total_amount"]}
            invoice = self._insert("account.invoice", **values, currency=1, state="draft", payment_lines=[])
            sale.update(state="processing", invoices=[invoice])

    def _post_invoice(self, ids: list[int], context: Row) -> None:
        invoice = self._row("account.invoice", *ids)
        if invoice["state"] == "draft":
            invoice["state"] = "posted"

    def _create_pay(self, context: Row) -> list[Any]:
        return [self._insert("wizard"), "start", "end"]

    def _execute_pay(self, wizard: int, values: Row, state: str, context: Row) -> Row:
        """Any other amount than the open one opens a dialog."""
        invoice, payment = self._row("account.invoice", context["active_id"]), values["start"]
        is_whole = Decimal(payment["amount"]["decimal"]) == Decimal(invoice["total_amount"]["decimal"])
        if invoice["state"] != "posted" or not is_whole:
            return {"view": {"state": "ask"}}
        invoice.update(state="paid", payment_lines=[self._insert("account.move.line")])
        self._row("sale.sale", invoice["sales"])["invoice_state"] = "paid"
        return {}
