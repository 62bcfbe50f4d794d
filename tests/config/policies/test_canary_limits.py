"""The limits that undo or promote a canary."""

import pytest

from esb.config.policies.canary_limits import DeliveryCounts, Evidence, exceeded_limit, has_enough_evidence, parse_limit

SLOW = [(0.001, 0.0025)] * 100


@pytest.mark.parametrize(
    ("text", "seen", "broken"),
    [
        ("output differs > 0.1%", Evidence(compared=1, differ=1), True),
        ("output differs > 1%", Evidence(compared=1, differ=1), False),
        ("output differs > 1%", Evidence(compared=300, differ=3), False),
        ("output differs > 1%", Evidence(compared=300, differ=4), True),
        ("errors > 1%", Evidence(compared=50, differ=50), False),
        ("errors > 1%", Evidence(compared=50, fails=2), True),
        ("errors > 1%", Evidence(own=DeliveryCounts(50, 2, 0)), True),
        ("errors > 1%", Evidence(own=DeliveryCounts(50, 2, 0), others=DeliveryCounts(1000, 20, 0)), False),
        ("parked > 0.5%", Evidence(own=DeliveryCounts(200, 0, 2)), True),
        ("parked > 0.5%", Evidence(own=DeliveryCounts(200, 9, 1)), False),
        ("p95 > 2x", Evidence(compared=100, took=SLOW), True),
        ("p95 > 3x", Evidence(compared=100, took=SLOW), False),
        ("p95 > 2x", Evidence(compared=99, took=SLOW[:99]), False),
    ],
)
def test_a_limit_is_broken_by_its_share_of_a_hundred_messages_or_more(text: str, seen: Evidence, broken: bool) -> None:
    output = exceeded_limit([parse_limit("errors > 100%"), parse_limit(text)], seen)
    assert bool(output) is broken
    assert not output or output.startswith(f"{text}: ")


@pytest.mark.parametrize("text", ["errors", "errors > 1", "errors < 1%", "p95 > 2%", "parked > 2x", "latency > 2x"])
def test_an_invalid_limit_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="is not a limit"):
        parse_limit(text)


def test_nothing_is_promoted_without_evidence_or_by_comparison_alone() -> None:
    assert not has_enough_evidence(Evidence(), 0.05)
    assert not has_enough_evidence(Evidence(compared=99, own=DeliveryCounts(99, 0, 0)), 0.05)
    assert not has_enough_evidence(Evidence(compared=100, own=DeliveryCounts(4, 0, 0)), 0.05)
    assert has_enough_evidence(Evidence(compared=100, own=DeliveryCounts(5, 0, 0)), 0.05)
    assert not has_enough_evidence(Evidence(compared=1000, own=DeliveryCounts(1000, 0, 0)), 0.0)
