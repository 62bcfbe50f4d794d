"""Corrected rows are told from rows that have moved."""

from __future__ import annotations

from typing import Any

import pytest

from esb.admin.repair.row_order import Columns, are_in_place, hash_columns


def columns(fields: dict[str, Any]) -> Columns:
    rows = (dict(zip(fields, values, strict=True)) for values in zip(*fields.values(), strict=True))
    return hash_columns(enumerate(rows), 3)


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
    assert are_in_place(columns(old), columns(new)) is is_in_place
