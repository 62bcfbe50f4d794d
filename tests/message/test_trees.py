"""Plain trees."""

from collections import OrderedDict
from decimal import Decimal
from typing import Any

from esb.message.trees.tree import copy_tree


def test_a_copied_tree_is_equal_and_shares_nothing_that_could_be_changed() -> None:
    """A step from elsewhere gets one, and may do with it as it likes."""
    lines: list[Any] = [{"qty": 1}, OrderedDict(seen=[1])]
    tree = {"id": "a", "total": Decimal("1.10"), "lines": lines, "again": lines, "raw": b"x", "none": None}
    before = repr(tree)
    made = copy_tree(tree)
    assert repr(made) == before
    made["lines"][0]["qty"] = 2
    made["lines"][1]["seen"].append(2)
    made["again"].clear()
    made["new"] = 1
    assert repr(tree) == before
