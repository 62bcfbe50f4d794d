"""The check reports calls of routes and replies that cannot work."""

import pytest
from support.small_configs import BEGIN, errors

ASKING = """[route.a]
from = {{ http = "POST /a" }}
do = [{{ read = "json" }}, {{ ask = ["erp", "route:b"], into = "body.told" }}, {{ write = "json" }}]
to = "erp"
[route.b]
{called}
"""
CALLED = {
    'from = { route = true }\ndo = [{ reply = "{raw}" }]': "",
    'from = { route = true, reply = "from:erp" }\nto = "erp"': "",
    'from = { http = "POST /b" }\ndo = [{ reply = "{raw}" }]\nto = "erp"': 'E183 route "a": route "b" does not accept messages from other routes',
    'from = { route = true }\nto = "erp"': 'E620 route "a": route "b" has no reply',
    'from = { route = true }\nto = "route:a"\ndo = [{ reply = "{raw}" }]': "does not accept messages from other routes",
    'from = { route = true, reply = "202 after stored" }\nto = "erp"': "a request needs a reply from a target or route",
    'from = { route = true, reply = "from:route:c" }\nto = "erp"': 'no route named "c"',
    'from = { route = true, reply = "from:route:a" }\nto = "erp"': 'E623 route "b": the reply waits for route "a"',
}


@pytest.mark.parametrize(("called", "output"), CALLED.items())
def test_a_route_is_asked_only_where_it_can_answer(called: str, output: str) -> None:
    found = errors(BEGIN + ASKING.format(called=called))
    assert any(output in line for line in found) if output else found == []


def test_an_unknown_route_cannot_be_called() -> None:
    found = errors(
        BEGIN
        + ASKING.format(called='from = { route = true }\ndo = [{ reply = "{raw}" }]').replace("route:b", "route:x")
    )
    assert [line.partition(";")[0] for line in found] == ['9:43 E206 route "a": no target named "route:x"']


def test_an_answer_may_come_from_a_target_behind_other_routes_but_not_for_several_senders_at_once() -> None:
    text = """[route.a]
from = { http = "POST /a", reply = "from:erp" }
to = "route:b"
[route.b]
from = { route = true }
STEPS
to = "erp"
"""
    assert errors(BEGIN + text.replace("STEPS", "")) == []
    gathers = 'do = [{ read = "json" }, { gather = "{body.k}", until = { idle = "1s" } }]'
    [line] = errors(BEGIN + text.replace("STEPS", gathers))
    assert line.startswith('8:36 E184 route "a": a later route gathers messages of several senders')
