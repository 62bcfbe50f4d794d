"""Text stays text in the list of deliveries at wrong targets."""

import pytest

from esb.features.replay.again.report import wrong_csv


@pytest.mark.parametrize("delimiter", ",;\t|")
def test_a_formula_behind_any_delimiter_is_within_quotes(delimiter):
    finding = dict.fromkeys(("target", "note", "route", "accepted", "row", "id"), "")
    written = wrong_csv([{**finding, "kind": "wrong", "keys": {"order": f"a{delimiter}=1+1"}}])
    assert written.decode().splitlines()[1] == f'"a{delimiter}=1+1",,,,,,'
