"""Lookups and decision tables in a running route: what a message gets, and what becomes of it where there is no row."""

import json
from typing import Any

import pytest

from esb.engine.store.outbox.engine_queries import message_state
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST http://127.0.0.1:1/orders"
[lookup.products]
csv = "products.csv"
key = "sku"
types = { price = "decimal" }
[decision.terms]
csv = "terms.csv"
when = { country = 'body.country', price = 'body.product.price' }
types = { discount = "int" }
match = "MATCH"
[route.r]
from = { http = "POST /r" }
do = [
  { read = "json" },
  { enrich = "products", with = "{body.sku}", into = "body.product"ENRICH },
  { decide = "terms", into = "body.terms"DECIDE },
  { write = "json" },
]
cases = [{ name = "cheap", when = 'MATCHED', to = ["erp"] }, { name = "rest", otherwise = true, drop = "dear" }]
"""
FILES = {
    "lookups/products.csv": "sku,name,price\nA-1,Bolt,1.10\nB-2,Press,1200\n",
    "lookups/terms.csv": "country,price,discount,pays\nDE,< 100,5,30 days\nDE,,3,at once\n",
}


def config_text(enrich: str = "", decide: str = "", match: str = "first") -> str:
    matched = "body.terms.discount == 5" if match == "first" else "size(body.terms) > 0"
    return (
        CONFIG.replace("ENRICH", enrich).replace("DECIDE", decide).replace("MATCHED", matched).replace("MATCH", match)
    )


async def sent(text: str, **body: Any) -> tuple[str, str, list[Any]]:
    async with open_harness(text, files=FILES) as bus:
        accepted = await bus.send("r", json.dumps(body))
        await bus.settled()
        state = await bus.bus.store.read(message_state, accepted.id)
        assert state is not None
        return state.state, state.reason, [json.loads(body) for body in bus.targets["erp"].bodies]


async def test_a_message_gets_the_row_of_its_key_and_the_result_of_the_decision_table() -> None:
    state, _, (body,) = await sent(config_text(), sku="A-1", country="DE")
    assert state == "done"
    assert body["product"] == {"sku": "A-1", "name": "Bolt", "price": 1.10}
    assert body["terms"] == {"discount": 5, "pays": "30 days"}


async def test_a_case_goes_by_what_was_decided() -> None:
    assert await sent(config_text(), sku="B-2", country="DE") == ("dropped", "dear", [])


async def test_every_row_that_fits_is_given_where_all_count() -> None:
    _, _, (body,) = await sent(config_text(match="all"), sku="A-1", country="DE")
    assert [row["discount"] for row in body["terms"]] == [5, 3]


@pytest.mark.parametrize(
    ("miss", "state"), [("", "quarantined"), (', miss = "park"', "unmatched"), (', miss = "null"', "done")]
)
@pytest.mark.slow
async def test_a_message_without_a_row_has_a_configured_outcome(miss: str, state: str) -> None:
    text = config_text(enrich=miss).replace("'body.product.price'", "'1'")
    found, reason, _ = await sent(text, sku="C-3", country="DE")
    assert found == state
    assert ('lookup products has no row "C-3"' in reason) == (state != "done")


async def test_a_default_value_stands_in_when_no_row_fits() -> None:
    text = config_text(decide=", miss = { discount = 5 }")
    _, _, (body,) = await sent(text, sku="A-1", country="AT")
    assert body["terms"] == {"discount": 5}
    state, reason, _ = await sent(config_text(), sku="A-1", country="AT")
    assert (state, reason) == ("quarantined", "no row of decision table terms fits")
