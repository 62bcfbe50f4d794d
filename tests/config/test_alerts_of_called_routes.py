"""The failure of a called route is held at its caller, so an alert must watch the caller."""

import pytest
from support.small_configs import lint_messages

ROUTES = """esb = 2
defaults.owner = "a@example.org"
[notify.ops]
webhook = "https://hooks.example.org/esb"
[target.erp]
memory = "erp"
[target.out]
memory = "out"
[route.orders]
from = { memory = "in" }
do = [{ read = "json" }, { ask = "route:customer", into = "local.customer" }]
to = ["out"]
[route.customer]
from = { route = true }
to = ["erp"]
[alert.held]
notify = ["ops"]
"""
OF_CALLER = '[alert.more]\nnotify = ["ops"]\nroutes = ["orders"]\nquarantined = 1'


@pytest.mark.parametrize(
    ("keys", "count"),
    [
        ('routes = ["customer"]\nquarantined = 1', 1),
        ('routes = ["customer"]\ndead = 1\nquarantined = 1', 1),
        ('targets = ["erp"]\ndead = 1', 1),
        ("dead = 1", 1),
        ("dead = 1\nquarantined = 1", 0),
        ('targets = ["out"]\ndead = 1', 0),
        ('routes = ["customer"]\nparked = 1', 0),
        (f'routes = ["customer"]\nquarantined = 1\n{OF_CALLER}', 0),
    ],
)
def test_an_alert_that_would_miss_a_failed_call_gets_a_warning(keys: str, count: int) -> None:
    lines = lint_messages(ROUTES + keys)
    assert [line for line in lines if line.startswith("error")] == []
    assert sum("W721" in line for line in lines) == count
