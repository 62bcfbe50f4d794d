"""The allowed recipients of a message are known to the check, the graph and the plan."""

from support.small_configs import HEAD, lint_messages, loaded

from esb.config.tools.diff import compare_configs
from esb.config.tools.graph import build_graph

TARGETS = '[target.a]\nmemory = "a"\n[target.b]\nmemory = "b"\n'
READS = 'do = [{ read = "json" }]\n'


def config_text(allow: str, by: str = "{body.to}", do: str = READS) -> str:
    route = f'[route.r]\nfrom = {{ memory = "in" }}\n{do}to = {{ from = "{by}", allow = {allow} }}\n'
    return HEAD + TARGETS + route


def test_allowed_recipients_are_destinations_and_are_drawn() -> None:
    assert lint_messages(config_text('["a", "b"]')) == []
    assert build_graph(loaded(config_text('["a", "b"]'))).routes[0].to == {"a": [], "b": []}


def test_a_wrong_choice_is_reported_where_it_stands() -> None:
    assert lint_messages(config_text('["a", "x"]')) == [
        '11:43 E206 route "r": no target named "x"; define it under [target.x], or choose one of a, b',
    ]
    assert lint_messages(config_text('["a", "b"]', do="")) == [
        '10:17 E178 route "r": this uses body.to, but the body has not been read; '
        'add { read = "json" } (or xml, csv) before it'
    ]
    assert [line.split(": ")[1] for line in lint_messages(config_text('["a", "b"]', by="a"))] == [
        'from is "a" for every message; write an expression in braces, or from = "{\'a\'}" for fixed names'
    ]


def test_a_plan_says_what_a_message_may_name_now() -> None:
    (change,) = compare_configs(loaded(config_text('["a"]')), loaded(config_text('["a", "b"]')))
    assert change.text == "to: added b if named by {body.to}"
