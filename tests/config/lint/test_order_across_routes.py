"""`esb check` asks where a message waits in a route at which the order of its target has not begun."""

import re
from datetime import date

import pytest
from support.small_configs import HEAD, found, lint_messages, loaded

from esb.config.sections.waivers import apply_waivers

KEY = 'order_by = "{body.id}"'
OTHER_KEY = 'order_by = "{body.customer}"'
SKIP = 'when_stuck = "skip"'
TARGETS = f"""[target.any]
memory = "any"
[target.shop]
memory = "shop"
{KEY}
[target.lenient]
memory = "lenient"
{KEY}
{SKIP}
[target.put]
http = "PUT http://127.0.0.1:9/prices/{{body.id}}"
"""
FAILS = '{ set = { "body.qty" = "int(body.qty)" } }'
ORDERED_SPLIT = f'{{ split = "body.rows", {KEY} }}'


def route(name: str, to: str, *steps: str, keys: str = "", source: str = "") -> str:
    origin = source or f'memory = "{name}"'
    do = ", ".join(('{ read = "json" }', *steps))
    return f'[route.{name}]\nfrom = {{ {origin} }}\n{keys}\ndo = [{do}]\nto = ["{to}"]\n'


def subscriber(to: str = "shop", keys: str = "") -> str:
    return route("sub", to, keys=keys, source='topic = "t"')


def inner(to: str, *steps: str, keys: str = "") -> str:
    return route("next", to, *steps, keys=keys, source="route = true")


def about_order(text: str) -> list[str]:
    lines = lint_messages(HEAD + TARGETS + text)
    return [line for line in lines if "W784" in line or "W785" in line or not line.startswith("warning")]


PUBLISHER = route("r", "topic:t", FAILS)
HELD_BEFORE_TOPIC = {
    "directly": PUBLISHER + subscriber(),
    "an ordered subscriber": PUBLISHER + subscriber(keys=KEY),
    "in a further route": route("r", "route:next") + inner("topic:t", FAILS) + subscriber(),
    "before an ordered route": route("r", "route:next", FAILS) + inner("topic:t", keys=KEY) + subscriber(),
    "the second way to a subscriber": (
        route("r", "topic:t.a").replace('.a"]', f'.a", {{ target = "topic:t", do = [{FAILS}] }}]')
        + route("sub", "shop", source='topic = "#"')
    ),
    "two topics": PUBLISHER + subscriber("topic:u") + route("last", "shop", source='topic = "u"'),
    "the key of the topic": '[topic.t]\npartition_by = "{body.id}"\n' + PUBLISHER + subscriber(),
}


@pytest.mark.parametrize("text", HELD_BEFORE_TOPIC.values(), ids=HELD_BEFORE_TOPIC)
def test_the_check_asks_about_a_hold_before_a_topic_and_each_answer_ends_it(text: str) -> None:
    [line] = about_order(text)
    assert 'W784 route "r": a later message can overtake one that is held before topic t' in line
    assert f"{KEY}  # one sequence for each value" in line
    for answer in (*re.findall(r'order_by = "[^"]+"', line), SKIP):
        assert about_order(text.replace("[route.r]\n", f"[route.r]\n{answer}\n")) == []


def test_an_order_of_one_publisher_is_not_offered_beside_another_one() -> None:
    text = PUBLISHER + route("cancel", "topic:t") + subscriber()
    [line] = about_order(text)
    assert SKIP in line
    assert KEY not in line
    assert about_order(text.replace("[route.r]\n", f"[route.r]\n{SKIP}\n")) == []


CANCEL = route("cancel", "shop")
APART = {
    "another key": route("r", "shop", keys=OTHER_KEY) + CANCEL,
    "a split": route("r", "shop", ORDERED_SPLIT) + CANCEL,
    "a further route": route("r", "route:next", keys=KEY) + inner("shop") + CANCEL,
    "a topic": route("r", "topic:t", keys=KEY) + route("cancel", "topic:t") + subscriber(),
    "a list before a target that overwrites": route("r", "put", ORDERED_SPLIT) + route("cancel", "put"),
}


@pytest.mark.parametrize("text", APART.values(), ids=APART)
def test_the_check_asks_about_a_route_that_keeps_its_order_apart_and_its_waiver_works(text: str) -> None:
    [line] = about_order(text)
    assert 'W784 route "r": a message of route cancel can overtake one that waits for this order_by' in line
    unanswered = HEAD + TARGETS + text
    remaining = apply_waivers(found(unanswered), loaded(unanswered), date(2027, 1, 1)).remaining
    [problem] = [problem for problem in remaining if problem.code == "W784"]
    waived = unanswered + problem.hint[problem.hint.index("[[waive]]") :]
    result = apply_waivers(found(waived), loaded(waived), date(2027, 1, 1))
    assert [problem.code for problem in result.waived] == ["W784"]


RIGHT = {
    "a publisher that holds nothing": route("r", "topic:t") + subscriber(),
    "a target without an order": PUBLISHER + subscriber("any"),
    "a target that only overwrites": PUBLISHER + subscriber("put"),
    "a target that skips": PUBLISHER + subscriber("lenient"),
    "a subscriber that skips": PUBLISHER + subscriber(keys=SKIP),
    "a subscriber without an order": PUBLISHER + subscriber(keys='order_by = "none"'),
    "one route": route("r", "shop", keys=OTHER_KEY),
    "the key of the target": route("r", "shop", FAILS, keys=KEY) + CANCEL,
    "the other route has no order": route("r", "shop", keys=OTHER_KEY) + route("s", "shop", keys='order_by = "none"'),
    "a common route": route("r", "route:next") + route("s", "route:next") + inner("shop", FAILS, keys=OTHER_KEY),
    "a common subscriber": route("r", "topic:t") + route("s", "topic:t") + subscriber(keys=OTHER_KEY),
}


@pytest.mark.parametrize("text", RIGHT.values(), ids=RIGHT)
def test_the_check_is_silent_where_no_order_is_lost(text: str) -> None:
    assert about_order(text) == []
