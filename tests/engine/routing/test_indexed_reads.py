"""A response that a route reads only by a fixed index needs no further page."""

import json

import pytest
from support.message_outcomes import fate

from esb.plugin.targets import Reply
from esb.testing.harness import open_harness

CONFIG = """esb = 2
defaults = { owner = "tests@example.org" }
target.rates = { http = "GET http://127.0.0.1:1/rates?currency={body}&limit=1" }
target.out = { memory = "out" }
map.booking = { rate = "body.r.results[0].rate" }
[route.r]
from = { memory = "in" }
do = [{ read = "json" }, STEPS, { write = "json" }]
to = ["out"]
"""
PAGE = Reply(status=200, body=b'{"count":9,"results":[{"rate":2}]}', media_type="application/json", further="next")
ENRICH = '{ enrich = "rates", with = "{body.currency}", into = "local.r" }'
FIRST = "local.r.results[0].rate"


def reading(expression: str, step: str = ENRICH) -> str:
    return f"""{step}, {{ set = {{ "body.rate" = '{expression}' }} }}"""


IN_BODY = reading(FIRST).replace("local", "body")


async def book(steps: str) -> tuple[list[int], str]:
    """The delivered rates, and the reason of the message."""
    async with open_harness(CONFIG.replace("STEPS", steps)) as bus:
        bus.targets["rates"].answer(PAGE)
        uid = (await bus.send("r", '{"currency": "USD", "n": 0}')).id
        await bus.settled()
        return [json.loads(body)["rate"] for body in bus.targets["out"].bodies], (await fate(bus, uid))[1]


@pytest.mark.parametrize(
    "steps",
    [
        reading(FIRST),
        reading('local.r["results"][?0].rate.orValue(0)'),
        reading(f"local.r.count > 0 && size(local.r.results) > 0 ? {FIRST} : 0"),
        reading(FIRST, ENRICH.replace("enrich", "ask")),
        reading("local.r.rates.results[0].rate", ENRICH.replace('enrich = "rates"', 'ask = ["rates"]')),
        reading(FIRST, ENRICH.replace("enrich", "loop").replace("into", f"while = '{FIRST} < 1', most = 2, into")),
        IN_BODY + ', { remove = ["body.r"] }',
        IN_BODY + ', { map = "booking" }',
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_an_item_of_the_first_page_is_used(steps: str) -> None:
    assert await book(steps) == ([2], "")


@pytest.mark.parametrize(
    "steps",
    [
        reading("local.r.count"),
        reading("local.r.results[?1].rate.orValue(0)"),
        *(
            reading(f"[{FIRST}, {other}]")
            for other in ("local", "local.r", "local.r.results[body.n]", "local.r.results.map(x, x.rate)")
        ),
        reading(f"5 - size(local.r.results) > 0 ? {FIRST} : 0"),
        IN_BODY,
        IN_BODY + """, { remove = ["body.r"], if = 'body.n > 0' }""",
        IN_BODY + ', { set = { "body.copy" = "body.r" } }, { remove = ["body.r"] }',
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_any_other_use_needs_the_whole_list(steps: str) -> None:
    rates, reason = await book(steps)
    assert not rates
    assert "further page" in reason
