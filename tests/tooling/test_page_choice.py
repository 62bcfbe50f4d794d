"""`make test-page` finds the tests that type the commands of a page."""

import subprocess
import sys

import pytest
from support.paths import ROOT


@pytest.mark.slow
@pytest.mark.parametrize(
    ("page", "files", "wanted"),
    [
        ("docs/tasks/dates.md", "page_commands", ["test_a_page_that_needs_no_bus[dates.md]"]),
        ("docs/tasks/jobs/e-invoice.md", "page_commands", ["test_the_job_e_invoice"]),
        ("docs/tasks/patterns/saga.md", "patterns", ["test_the_example_of_a_pattern_does_what_its_page_shows[saga]"]),
    ],
)
def test_the_slow_tests_of_a_page_are_chosen_and_no_others(page, files, wanted):
    options = ["--collect-only", "-q", "--tier=slow", "--tier=server", f"--page={page}", f"tests/docs/test_{files}.py"]
    found = subprocess.run([sys.executable, "-m", "pytest", *options], cwd=ROOT, capture_output=True, text=True).stdout
    assert [line.partition("::")[2] for line in found.splitlines() if "::" in line] == wanted
