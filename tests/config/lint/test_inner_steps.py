"""The rules of the check hold for steps within `cases`, `loop` and `use` too."""

import pytest
from support.small_configs import BEGIN, found

OTHER = """[target.ordered]
memory = "ordered"
order_by = "all"
[target.lines]
file = "out"
name = "all.bin"
append = true
[topic.news]
"""
IN_CASES = "{ cases = [{ when = 'has(body.a)', do = [STEP] }, { otherwise = true, do = [STEP] }] }"
WAYS = [IN_CASES, "{ loop = [STEP], while = 'has(body.a)', most = 1 }", IN_CASES.replace("STEP", '{ use = "shared" }')]


def codes(route: str, way: str, step: str) -> set[str]:
    text = f"{BEGIN}{OTHER}[steps.shared]\ndo = [{step}]\n[route.r]\n{route}\n"
    return {item.code for item in found(text.replace("HERE", way).replace("STEP", step))}


@pytest.mark.parametrize("way", WAYS)
def test_a_route_that_replies_within_a_step_needs_no_recipient(way: str) -> None:
    route = 'from = { route = true }\ndo = [{ read = "json" }, HERE]'
    assert not [code for code in codes(route, way, '{ reply = "{body}" }') if code.startswith("E")]


def test_a_case_without_a_reply_needs_a_recipient() -> None:
    route = 'from = { route = true }\ndo = [{ read = "json" }, HERE]'
    assert "E167" in codes(route, IN_CASES.replace("STEP", "", 1), '{ reply = "{body}" }')


HTTP = 'from = { http = "POST /r" }\n'
READ = HTTP + 'do = [{ read = "json" }, HERE]\n'
REFUSES = """{ set = { "body.b" = 'body.a' }, bad = "reply 422" }"""
ENRICH = '{ enrich = "erp", with = "{body}", into = "body.b" }'
RULES = [
    ("W782", READ + 'to = ["erp"]', '{ reply = "{body}" }'),
    ("W304", 'from = { route = true }\ndo = [{ read = "json" }, HERE]\nto = ["erp"]', REFUSES),
    ("E176", READ.replace("HERE", f"{ENRICH}, HERE") + 'to = ["erp"]', REFUSES),
    ("E366", READ.replace("HERE", 'HERE, { split = "body.rows" }') + 'to = ["erp"]', '{ delay = "1m" }'),
    ("E367", READ + 'to = ["ordered"]', '{ delay = "1m" }'),
    ("E607", READ + 'to = ["topic:news"]', '{ expire = "1m" }'),
    ("E890", READ + 'to = ["lines"]', '{ write = "xlsx" }'),
    ("E340", HTTP + 'do = [{ read = "json" }]\nto = [{ target = "erp", do = [HERE] }]', ENRICH),
    ("E340", READ.replace(", HERE", "") + 'to = ["own"]\n[target.own]\nmemory = "own"\ndo = [HERE]', ENRICH),
]


@pytest.mark.slow
@pytest.mark.parametrize(("code", "route", "step"), RULES)
def test_a_fault_of_an_inner_step_is_reported_like_that_of_an_outer_one(code: str, route: str, step: str) -> None:
    assert code in codes(route, "STEP", step)
    for way in WAYS:
        assert code in codes(route, way, step)
