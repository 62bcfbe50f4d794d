"""Every test function has a case in CI. The mark `soak` is only for further cases.

Marks come from parameters and fixtures too, so the rule reads the collected tests. `make test` collects them all."""

import pytest
from support.tiers import COLLECTED, function_of, servers_of, tier_of

SERVERS_OUTSIDE_CI = {"keycloak", "tryton"}
"""Their installation takes minutes. CI has the same jobs with a mock."""


def test_every_test_function_has_a_case_in_ci(pytestconfig: pytest.Config) -> None:
    cases = [case for case in pytestconfig.stash[COLLECTED] if SERVERS_OUTSIDE_CI.isdisjoint(servers_of(case))]
    functions = {function_of(case) for case in cases}
    in_ci = {function_of(case) for case in cases if tier_of(case) != "soak"}
    assert sorted(functions - in_ci) == [], "give each of these a short case without the mark `soak`"
