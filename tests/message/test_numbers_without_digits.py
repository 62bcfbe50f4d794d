"""A decimal that is NaN or infinite is shown by its name, and is refused where JSON would have to carry it."""

from decimal import Decimal

import pytest
from esb_plugins.formats.connect_types import CONNECT_TYPES, JSON
from esb_plugins.formats.xlsx.cells import read_number

from esb import Headers, Message
from esb.admin.messages.step_view import _snapshot
from esb.message.bodies.comparison import format_json, format_value

NAMES = ["NaN", "Infinity", "-Infinity"]


@pytest.mark.parametrize("name", NAMES)
def test_a_report_and_the_view_of_a_step_show_its_name_beside_exact_numbers(name: str) -> None:
    tree = {"odd": [Decimal(name)], "price": Decimal("1.50")}
    assert format_value(tree) == f'{{"odd": ["{name}"], "price": 1.50}}'
    message = Message(uid="", route="", accepted_at=0.0, body=tree, raw=b"", headers=Headers())
    assert format_json(tree, indent=2).encode() in _snapshot(message).data


@pytest.mark.parametrize("name", NAMES)
def test_a_json_column_of_kafka_connect_refuses_it(name: str) -> None:
    with pytest.raises(ValueError, match="finite"):
        CONNECT_TYPES[JSON].write({"odd": Decimal(name)}, {})


@pytest.mark.parametrize("name", NAMES)
def test_no_cell_of_a_workbook_is_read_as_one(name: str) -> None:
    assert "#NUM!" in repr(read_number(name))
