"""The maps for one pair of samples give the wanted result for another pair, and mark only what is open."""

import pytest
from support.sample_pairs import PAIRS
from support.suggested_maps import list_wrong_paths, marks_of, suggest

pytestmark = pytest.mark.slow

UNSEARCHED = ("two lists with a key", "a list with a rule for each item")
GUESSES = {
    "a filtered list": {"Shop", "Order", "Amount", "Gift"},
    "a sorted list": {"stops"},
    "JSON to HL7": {"MSH.3", "MSH.5", "MSH.9.1", "MSH.9.2", "MSH.11", "MSH.12", "MSH.7", "PID.5.1"},
    "keys and values": {"Case.Opened", "Case.Site"},
    "a list with one item": {"Order.Items.Item", "Order.Items.Item.Count", "Order.Items.Item.Amount"},
    "results of a laboratory": {"patient", "surname", "orders.results.value"},
    "an array of people": {"Last"},
}


@pytest.mark.parametrize("name", [name for name in PAIRS if name not in UNSEARCHED])
def test_the_maps_of_a_sample_hold_for_another_document(name: str) -> None:
    sample, other = PAIRS[name]
    suggestion = suggest(sample)
    assert marks_of(suggestion) == dict.fromkeys(GUESSES.get(name, ()), "GUESS"), suggestion.maps
    assert list_wrong_paths(suggestion, other) == set(), suggestion.maps


@pytest.mark.parametrize("name", ["keys and values", "a list with one item", "an array of people"])
def test_a_second_pair_settles_guesses(name: str) -> None:
    suggestion = suggest(*PAIRS[name])
    assert not suggestion.marks, suggestion.maps
    assert list_wrong_paths(suggestion, PAIRS[name][1]) == set()


@pytest.mark.parametrize("name", UNSEARCHED)
def test_a_list_that_needs_a_key_or_a_rule_for_each_item_has_no_wrong_value_without_a_mark(name: str) -> None:
    sample, other = PAIRS[name]
    suggestion = suggest(sample)
    wrong = list_wrong_paths(suggestion, other)
    assert suggestion.marks and all(path.startswith(tuple(marks_of(suggestion))) for path in wrong), suggestion.maps
