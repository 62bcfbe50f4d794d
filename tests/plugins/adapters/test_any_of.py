"""The check refuses an invalid group of targets."""

import pytest
from support.small_configs import HEAD, lint_messages

MEMBERS = '[target.a]\nmemory = "a"\n[target.b]\nmemory = "b"\n'
ROUTE = '[route.r]\nfrom = { memory = "in" }\nto = ["g"]\n'


@pytest.mark.parametrize(
    ("options", "output"),
    [
        ('any_of = ["a", "a"]', "any_of needs several different targets"),
        ('any_of = ["a", "b"]\nby = "sticky:id"', 'by cannot be "sticky:id"'),
        ('any_of = ["a", "b"]\nby = "weight"', 'weights must be integers of at least 1, and need by = "weight"'),
        ('any_of = ["a", "b"]\nby = "weight"\nweights = { a = 0 }', "weights must be integers of at least 1"),
        ('any_of = ["a", "b"]\nby = "weight"\nweights = { c = 1 }', "c is not in any_of"),
        ('any_of = ["a", "b"]\nshares = { a = "5%" }', "shares must name targets of any_of"),
        ('any_of = ["a", "b"]\nby = "share:{raw}"\nshares = { a = "5%", b = "95%" }', "one target must have no share"),
        ('any_of = ["a", "c"]', 'no target named "c"'),
        ('any_of = ["a", "h"]\n[target.h]\nany_of = ["a", "b"]', "h has members itself"),
    ],
)
def test_an_invalid_group_of_targets_is_refused(options: str, output: str) -> None:
    found = lint_messages(f"{HEAD}{MEMBERS}[target.g]\n{options}\n{ROUTE}")
    assert any(output in line for line in found), found
