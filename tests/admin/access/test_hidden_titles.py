"""A user who may not see payloads gets no quoted value through the shorter forms of a reason."""

from __future__ import annotations

import pytest

from esb.admin.access.quoted_values import hide_in_reasons

TEXT = 'Field total: "Smith" is not a number'


@pytest.mark.parametrize("entry", [{"id": "m", "title": TEXT}, {"group": "g", "title": TEXT}, {"summary": TEXT}])
def test_a_title_or_a_summary_hides_the_values_that_its_reason_hides(entry: dict[str, str]) -> None:
    assert "Smith" not in str(hide_in_reasons({**entry, "reason": TEXT}))


def test_the_title_of_a_problem_keeps_its_quoted_name() -> None:
    problem = {"component": "route.a", "title": 'Route "a" is paused', "reason": "by an operator"}
    assert hide_in_reasons(problem) == problem
