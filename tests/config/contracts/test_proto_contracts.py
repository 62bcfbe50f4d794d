"""`.proto` files as contracts: validation, and the compatibility of versions."""

from pathlib import Path
from typing import Any

import pytest
from support.contract_messages import message
from support.registry_schemas import write_files

from esb.config.contracts.folder import ContractFolder
from esb.config.contracts.review import find_incompatibilities
from esb.errors import OptionError

FILES = {
    "order@1.proto": """syntax = "proto3"; import "shop/line.proto"; import "google/protobuf/timestamp.proto";
        message Order {
          enum State { NEW = 0; }
          int32 qty = 1; repeated Line lines = 2; Line first = 3; State state = 4; google.protobuf.Timestamp at = 5;
          oneof pay { string card = 6; int32 cash = 7; }
          bytes raw = 8;
        }""",
    "shop/line.proto": 'syntax = "proto3"; message Line { string sku = 1; Line next = 2; }',
}


@pytest.mark.parametrize(
    ("tree", "places"),
    [
        ({"qty": 1, "lines": [{"sku": "A", "next": None}], "first": None, "at": None, "card": None, "cash": 0}, []),
        ({"raw": b"\xff"}, []),
        ({"qty": 2**31}, ["body.qty"]),
        ({"first": {"next": {"sku": 1}}}, ["body.first.next.sku"]),
        ({"state": "OLD"}, ["body.state"]),
        ({"card": "x", "cash": 1}, ["body.cash"]),
        ({"other": 1}, ["body"]),
    ],
)
def test_a_tree_is_checked_by_the_first_message(tmp_path: Path, tree: Any, places: list[str]) -> None:
    contract = ContractFolder(write_files(tmp_path, FILES)).get("order@1")
    assert [problem.place for problem in contract.check(message(tree))] == places
    assert [file.name for file in contract.files] == ["order@1.proto", "line.proto"]


def test_a_wrong_file_is_reported_with_its_line(tmp_path: Path) -> None:
    with pytest.raises(OptionError, match=r"E233.*line 1, column \d+"):
        ContractFolder(write_files(tmp_path, {"a@1.proto": 'syntax = "proto3"; message {'})).get("a@1")


@pytest.mark.parametrize(
    ("fields", "broken"),
    [
        ("int32 qty = 1; string note = 2;", []),
        ("", []),
        ("int64 qty = 1;", ["forward"]),
        ("int32 qty = 2;", ["backward", "forward"]),
        ("int32 price = 1;", ["backward", "forward"]),
        ("sint32 qty = 1;", ["backward", "forward"]),
        ("repeated int32 qty = 1;", ["backward", "forward"]),
    ],
)
def test_versions_are_compared_by_the_numbers_of_their_fields(tmp_path: Path, fields: str, broken: list[str]) -> None:
    texts = {"a@1.proto": "int32 qty = 1;", "a@2.proto": fields}
    write_files(tmp_path, {name: f'syntax = "proto3"; message A {{ {text} }}' for name, text in texts.items()})
    assert [direction for direction, _ in find_incompatibilities(tmp_path, "a@1", "a@2")] == broken
