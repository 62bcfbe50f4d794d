"""cel-spec's own cases, and what docs/reference/expressions.md says of them.

The page's section is written anew by `python tests/expressions/test_conformance.py`, with esb installed.
"""

import os
import sys
from collections import Counter
from pathlib import Path

import pytest
from support import corpus_cel
from support.paths import ROOT

PAGE = ROOT / "docs" / "reference" / "expressions.md"
BEGIN, END = "<!-- conformance: begin -->", "<!-- conformance: end -->"
SENTINELS = (
    "A duration may last 10,000 years, as the text of the specification says. Its test cases expect a limit of 292"
    " years, but then no expression could subtract from a date such as 9999-12-31, which many systems use for forever"
)
REASONS = {
    "math_ext/dyn_error": (
        "`ceil`, `floor`, `round` and `trunc` accept an integer, because a message may write a number as 1 or as 1.0"
    ),
    "timestamps/sub_time_duration_over": SENTINELS,
    "timestamps/sub_time_duration_under": SENTINELS,
    "string_ext/map support (all key types)": (
        "A map with both the keys `1` and `true` is an error, because Python treats them as one key"
    ),
}


@pytest.mark.slow
def test_the_suites_that_are_offered_go_as_stated(corpora: Path) -> None:
    outcomes = [outcome for outcome in corpus_cel.outcomes(corpora) if outcome.state != "protobuf"]
    failed = {f"{outcome.suite}/{outcome.name}": outcome.reason for outcome in outcomes if outcome.state == "failed"}
    assert len(outcomes) > 1500
    assert failed.keys() == REASONS.keys(), failed


@pytest.mark.slow
def test_every_suite_that_is_offered_passes_at_95_percent(corpora: Path) -> None:
    counts = Counter((outcome.suite, outcome.state) for outcome in corpus_cel.outcomes(corpora))
    for suite in corpus_cel.OFFERED:
        assert counts[suite, "passed"] >= 0.95 * (counts[suite, "passed"] + counts[suite, "failed"]), suite


def test_the_page_says_what_was_counted(corpora: Path) -> None:
    text = PAGE.read_text()
    assert text[text.index(BEGIN) + len(BEGIN) : text.index(END)].strip() == section(corpora).strip()


pytestmark = pytest.mark.corpus


def section(corpora: Path) -> str:
    """The generated part of the page."""
    counts = Counter(outcome.state for outcome in corpus_cel.outcomes(corpora))
    failed = [outcome for outcome in corpus_cel.outcomes(corpora) if outcome.state == "failed"]
    others = Counter(case["suite"] for case in corpus_cel.cases(corpora) if not corpus_cel.offered(case))
    lines = [
        f"esb passes {counts['passed']} of the {counts['passed'] + counts['failed']} test cases of the CEL"
        f" specification that apply to it. {counts['protobuf']} further cases need protobuf types.",
        "It differs on purpose in these points:",
        "",
        *dict.fromkeys(f"- {_reason(outcome)}." for outcome in failed),
        "",
        f"These suites are not offered: {', '.join(f'{suite} ({count})' for suite, count in sorted(others.items()))}.",
    ]
    return "\n".join(lines)


def _reason(outcome: corpus_cel.Outcome) -> str:
    return REASONS.get(f"{outcome.suite}/{outcome.name}", outcome.reason)


def write(corpora: Path) -> None:
    """Writes the section anew."""
    text = PAGE.read_text()
    begin, end = text.index(BEGIN) + len(BEGIN), text.index(END)
    PAGE.write_text(f"{text[:begin]}\n{section(corpora)}\n{text[end:]}")


if __name__ == "__main__":
    write(Path(os.environ.get("ESB_CORPORA", sys.argv[1] if len(sys.argv) > 1 else "../shared/corpora")))
