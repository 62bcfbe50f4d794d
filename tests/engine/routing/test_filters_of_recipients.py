"""A filter for one recipient drops no held message, and holds a message that it would also drop for others."""

import pytest
from support import held_items
from support.message_outcomes import balanced, fate

from esb.admin.store.dead_letter_queries import Selection
from esb.engine.store.journal_chain import OperatorAction
from esb.testing.harness import open_harness

FILTER = 'do = [{ keep = "body.total > 100", reason = "small" }]'
DROPS_BAD = """do = [{ set = { "body.n" = 'body.none' }, bad = "drop" }]"""
HEAD = f"""esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[target.log]
memory = "log"
[target.big]
memory = "big"
{FILTER}
[route.r]
from = {{ memory = "r" }}
do = [{{ read = "json" }}]
"""
ORDER = '{"country": "FR", "total": 1}'
GERMAN = """{ when = 'body.country == "DE"', to = ["erp"] }"""
FILTERED_CASE = f'{{ when = "body.total > 0", {FILTER}, to = ["erp"] }}'
FILTERED_LOG = f'{{ target = "log", {FILTER} }}'


async def outcome(route, head=HEAD):
    """The state and reason of the order, the targets that have it, and the notices."""
    async with open_harness(head + route) as bus:
        sent = await bus.send("r", ORDER)
        await bus.settled()
        notices = [problem.message for _, problem in bus.bus.notices.list_open()]
        return await fate(bus, sent.id), [name for name, double in bus.targets.items() if double.taken], notices


@pytest.mark.parametrize("to", ['"big"', FILTERED_LOG], ids=["target", "recipient"])
@pytest.mark.parametrize(
    ("cases", "state"),
    [
        (f"cases = [{GERMAN}]", "unmatched"),
        (f'cases = [{GERMAN}]\nunmatched = "quarantine"', "quarantined"),
        (f'cases = [{GERMAN}, {{ otherwise = true, park = "unknown" }}]', "unmatched"),
        (f'cases = [{GERMAN}, {{ otherwise = true, dead = "unknown" }}]', "dead"),
    ],
    ids=["no case", "quarantine", "park", "dead"],
)
@pytest.mark.soak(ci_step=3)
async def test_a_message_is_held_as_it_is_without_the_recipient_that_drops_it(to, cases, state):
    found = await outcome(f"{cases}\nto = [{to}]")
    assert found[0][0] == state
    assert found == await outcome(cases)


async def test_such_a_message_is_delivered_when_it_has_a_case():
    text = f'{HEAD}cases = [{GERMAN}]\nto = ["big"]'
    async with open_harness(text) as bus:
        await bus.send("r", ORDER)
        await bus.apply_config(text.replace("DE", "FR"))
        await held_items.release(bus.bus.store, "parked", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert (bus.targets["erp"].bodies, bus.targets["big"].bodies) == ([ORDER.encode()], [])
        assert await balanced(bus)


@pytest.mark.parametrize(
    ("route", "is_held"),
    [
        (f'cases = [{FILTERED_CASE}]\nto = ["log"]', True),
        (f'match = "all"\ncases = [{FILTERED_CASE}, {{ when = "body.total < 5", to = ["log"] }}]', True),
        (f'match = "all"\ncases = [{{ when = "body.total < 5", park = "look" }}, {FILTERED_CASE}]', True),
        (f'match = "all"\ncases = [{FILTERED_CASE}, {GERMAN}]', False),
        (f'to = [{FILTERED_LOG}, "log"]', True),
        (f'to = [{FILTERED_LOG}]\ncases = [{{ otherwise = true, to = ["log"] }}]', True),
        ('to = ["big", { target = "big", do = [{ set = { "body.total" = "500" } }] }]', True),
        ("""to = { slip = "{'log, big'}", allow = ["log", "big"] }""", True),
    ],
    ids=["own to", "later case", "parking case", "only case", "twice", "in a case", "changed", "slip"],
)
@pytest.mark.soak(ci_step=3)
async def test_a_step_that_also_drops_for_other_recipients_holds_the_message(route, is_held):
    unseen_filter = route.replace(FILTER, DROPS_BAD)
    (state, _), targets, notices = await outcome(unseen_filter, HEAD.replace(FILTER, DROPS_BAD))
    assert (state, targets, notices) == ("quarantined" if is_held else "dropped", [], [])


async def test_a_waiver_accepts_a_filter_for_other_recipients():
    waiver = 'waive = [{ code = "W343", at = "route.r", reason = "it is meant", until = 2099-01-01 }]\n'
    head = HEAD.replace("[defaults]", f"{waiver}[defaults]")
    assert await outcome(f'cases = [{FILTERED_CASE}]\nto = ["log"]', head) == (("dropped", "small"), [], [])
