"""A named error policy gives a route or a target the values that it does not set itself."""

from pathlib import Path

import pytest
from support.small_configs import lint_messages, registry, written

from esb.config.loader import load
from esb.config.tools.effective_values import effective_config, flatten

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
bad = "dead"
[retry.short]
transient = { attempts = 3 }
[policy.partner]
bad = "reply 422 ask us"
unmatched = "dead"
retry = "short"
when_stuck = "skip"
[target.erp]
memory = "erp"
order_by = "{body.id}"
policy = "partner"
[route.orders]
policy = "partner"
unmatched = "park"
from = { http = "POST /orders" }
do = [{ read = "json" }, { write = "json" }]
to = ["erp"]
"""


def test_a_route_and_a_target_inherit_unset_values_from_the_policy(tmp_path: Path) -> None:
    config = load(written(tmp_path, CONFIG), registry())
    route, target = config.routes["orders"], config.targets["erp"]
    assert (route.bad.kind, route.bad.reason, route.unmatched.kind, route.retry) == ("reply", "ask us", "park", "short")
    assert (target.retry, target.when_stuck) == ("short", "skip")
    found = {key: value.origin for key, value in flatten(effective_config(config, registry()))}
    assert (found["route.orders.bad"], found["target.erp.when_stuck"]) == ("routes.toml:8", "routes.toml:11")


FAULTS = {
    ('policy = "partner"\nunm', 'policy = "partnr"\nunm'): '17:10 E274 route "orders": no policy named "partnr"; did you '
    'mean "partner"?',
    ('retry = "short"', 'retri = "short"'): '10:1 E110 policy "partner": unknown key "retri"; did you mean "retry"?',
    ('"skip"', '"skp"'): '11:14 E113 target "erp": "when_stuck" cannot be "skp" (used in routes.toml:15); did you mean '
    '"skip"?',
}  # fmt: skip


@pytest.mark.parametrize(("change", "expected"), FAULTS.items())
def test_an_error_in_a_policy_is_reported_where_it_stands(change: tuple[str, str], expected: str) -> None:
    lines = [line for line in lint_messages(CONFIG.replace(*change)) if not line.startswith("warning")]
    assert [
        " ".join(word.rpartition("/")[2] if "routes.toml" in word else word for word in line.split()) for line in lines
    ] == [expected]
