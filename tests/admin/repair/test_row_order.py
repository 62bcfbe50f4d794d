"""Corrected rows are told from rows that have moved."""

from typing import Any

import pytest

from esb.admin.repair.row_order import Columns, Pairs, RowMatch, hash_columns


def columns(fields: dict[str, Any], count: int = 3) -> Columns:
    rows = (dict(zip(fields, values, strict=True)) for values in zip(*fields.values(), strict=True))
    return hash_columns(enumerate(rows), count)


@pytest.mark.parametrize(
    ("old", "new", "is_in_place"),
    [
        pytest.param({"id": "abc", "n": "123"}, {"id": "abc", "n": "246"}, True, id="doubled"),
        pytest.param({"id": "abc", "plant": "XXY"}, {"id": "abc", "plant": "YYX"}, True, id="swapped values"),
        pytest.param({"id": "abc"}, {"id": "ABC"}, True, id="all new"),
        pytest.param({"id": "abc", "n": "123"}, {"id": "cab", "n": "123"}, False, id="sorted and numbered"),
        pytest.param({"id": "abc"}, {"sku": "cab"}, False, id="sorted and renamed"),
        pytest.param({"id": "abc", "plant": "XXX"}, {"id": "bcd", "plant": "XXX"}, False, id="shifted"),
        pytest.param({"id": "a", "plant": "X"}, {"id": "bcd", "plant": "XXX"}, False, id="pruned and shifted"),
        pytest.param({"id": "a", "plant": "X"}, {"id": "abc", "plant": "YYY"}, True, id="pruned"),
    ],
)
def test_the_best_identifier_decides(old: dict[str, Any], new: dict[str, Any], is_in_place: bool) -> None:
    assert RowMatch(columns(old), columns(new)).are_in_place() is is_in_place


def match(old: dict[str, str], new: dict[str, str]) -> RowMatch:
    return RowMatch(*(columns(side, max(map(len, side.values()))) for side in (old, new)))


@pytest.mark.parametrize(
    ("old", "new", "doubtful"),
    [
        pytest.param({"id": "abc", "n": "357"}, {"id": "abc", "n": "468"}, set(), id="named"),
        pytest.param({"id": "abc", "n": "135"}, {"id": "abc", "n": "346"}, set(), id="equal by chance"),
        pytest.param({"n": "123", "id": "bcz"}, {"n": "123", "id": "abc"}, {0, 1, 2}, id="sorted and numbered"),
        pytest.param({"n": "xqk", "id": "bcz"}, {"n": "xqk", "id": "abc"}, {0, 1, 2}, id="sorted and labelled"),
        pytest.param({"n": "123", "id": "ayz"}, {"n": "123", "id": "abc"}, {1, 2}, id="only numbered"),
        pytest.param({"n": "123", "id": "zzz"}, {"n": "123", "id": "aaa"}, set(), id="nothing else differs"),
        pytest.param({"a": "xxy", "b": "pqp", "n": "555"}, {"a": "xxy", "b": "pqp", "n": "678"}, set(), id="two names"),
    ],
)
def test_a_place_counts_if_a_field_confirms_it(old: dict[str, str], new: dict[str, str], doubtful: set[int]) -> None:
    assert match(old, new).pair_by_place().doubtful == doubtful


def test_a_number_of_the_sender_names_its_row() -> None:
    old = columns({"n": "123", "price": "456"})
    new = columns({"n": "123", "price": "789"})
    assert not RowMatch(old, new, given=[old[".n"]]).pair_by_place().doubtful


@pytest.mark.parametrize(
    ("old", "new", "partners", "doubtful"),
    [
        pytest.param({"id": "abc", "n": "456"}, {"id": "ca", "n": "78"}, {0: 1, 2: 0}, set(), id="filtered and sorted"),
        pytest.param({"id": "abc", "n": "123"}, {"id": "bc", "n": "12"}, {1: 0, 2: 1}, {0, 1, 2}, id="numbered anew"),
        pytest.param({"id": "aab"}, {"id": "ab"}, {0: 0, 2: 1}, {0, 1}, id="one of two twins"),
        pytest.param({"id": "abc"}, {"id": "xy"}, {}, {0, 1, 2}, id="all new"),
    ],
)
def test_fields_pair_rows_that_have_moved(
    old: dict[str, str], new: dict[str, str], partners: dict[int, int], doubtful: set[int]
) -> None:
    assert match(old, new).pair_by_fields() == Pairs(partners, frozenset(doubtful))
