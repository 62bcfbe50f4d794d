"""A hold wins over a delivery, and a delivery over a drop."""

import pytest

from esb.engine.routing.planning_outcome import DONE, OPEN, PlanningOutcome, decide_outcome
from esb.errors import Problem

ERROR = Problem("M251", "no id", "")
NO_CASE, IGNORED = PlanningOutcome("unmatched", "no case", "no-case"), PlanningOutcome("dropped", "no case", "no-case")
FILTERED = PlanningOutcome("dropped", "small", step="keep", has_values=True)
FAILED = PlanningOutcome("quarantined", "no id", errors=(ERROR,), step="map", has_values=True)


@pytest.mark.parametrize(
    ("of_cases", "of_recipients", "sent", "expected"),
    [
        ([], {}, None, DONE),
        ([], {}, OPEN, OPEN),
        ([IGNORED], {}, None, IGNORED),
        ([IGNORED], {}, OPEN, PlanningOutcome("open", "no case")),
        ([IGNORED], {}, DONE, PlanningOutcome("done", "no case")),
        ([IGNORED, NO_CASE], {}, OPEN, NO_CASE),
        ([], {"a": FILTERED}, None, FILTERED),
        ([], {"a": FILTERED}, OPEN, PlanningOutcome("open", "to a: small", step="keep", has_values=True)),
        ([NO_CASE], {"a": FILTERED}, None, NO_CASE),
        ([NO_CASE], {"a": FILTERED}, OPEN, NO_CASE),
        ([IGNORED], {"a": FILTERED, "b": FAILED}, None, FAILED),
        ([NO_CASE], {"a": FAILED}, None, FAILED),
        ([NO_CASE], {"a": FAILED}, OPEN, PlanningOutcome("unmatched", "no case", "no-case", (ERROR,), "map")),
        (
            [IGNORED],
            {"a": FILTERED, "b": FAILED, "c": FAILED},
            OPEN,
            PlanningOutcome("quarantined", "to b: no id; to c: no id", "", (ERROR, ERROR), "map", has_values=True),
        ),
    ],
)
def test_the_fate_follows_from_cases_recipients_and_deliveries(of_cases, of_recipients, sent, expected):
    assert decide_outcome(of_cases, of_recipients, sent) == expected
