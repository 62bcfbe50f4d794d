"""When a target's circuit opens, and how the configuration says it."""

import pytest

from esb.config.policies.circuit_breaker import MAX_FAILURES, CircuitBreaker, OpenAfter
from esb.plugin.option_types import Duration


@pytest.mark.parametrize(
    ("written", "rule", "output"),
    [
        (5, OpenAfter(5), "5 failures in a row"),
        ("10 failures in 1m", OpenAfter(10, Duration(60)), "10 failures in 1m"),
    ],
)
def test_a_rule_is_a_number_or_a_number_in_a_time(written: object, rule: OpenAfter, output: str) -> None:
    assert OpenAfter.parse(written) == rule
    assert str(rule) == output


@pytest.mark.parametrize(
    "written", ["10 in 1m", "10 failures in 60", "0 failures in 1m", 0, MAX_FAILURES + 1, True, 1.5, None]
)
def test_an_invalid_rule_is_refused_with_the_right_spelling(written: object) -> None:
    with pytest.raises(ValueError, match="write"):
        OpenAfter.parse(written)


def test_a_success_resets_a_count_in_a_row_but_not_a_count_in_a_time() -> None:
    row, within = CircuitBreaker(OpenAfter(3)), CircuitBreaker(OpenAfter(3, Duration(60)))
    for circuit in (row, within):
        assert not circuit.record_failure(0)
        assert not circuit.record_failure(10)
        circuit.record_success()
    assert not row.record_failure(20)
    assert within.record_failure(20)


def test_failures_that_are_long_ago_do_not_count() -> None:
    circuit = CircuitBreaker(OpenAfter(3, Duration(60)))
    assert [circuit.record_failure(at) for at in (0, 50, 61, 100, 162, 163)] == [
        False,
        False,
        False,
        True,
        False,
        False,
    ]


def test_a_closed_circuit_begins_again_and_one_without_a_rule_never_opens() -> None:
    circuit, never = CircuitBreaker(OpenAfter(2, Duration(60))), CircuitBreaker(None)
    assert not circuit.record_failure(0)
    circuit.reset()
    assert not circuit.record_failure(1)
    assert circuit.record_failure(2)
    assert not any(never.record_failure(at) for at in range(100))
