"""Two bodies side by side: fields where there are some, lines else, and nothing of a secret."""

import json
from typing import Any

import pytest

from esb.message.bodies.diff import describe_changes
from esb.message.masking import Mask


def tree(body: bytes, media: str) -> Any:
    try:
        return json.loads(body)
    except ValueError:
        return None


SIDES = {
    ('{"a": 1, "b": [1, 2]}', '{"a": 2, "b": [1]}'): ("a: 2, was 1", "b[1] is removed, was 2"),
    ('{"a": {"token": "x"}}', '{"a": {"token": "y"}}'): ("a.token: changed, the value is hidden",),
    ('{"a": true}', '{"a": 1}'): ("a: 1, was true",),
    ('{"a": 1}', '{"a":1}'): ("written differently: 7 bytes, was 8",),
    ("a\nb\nc", "a\nx\nc"): ("-b", "+x"),
    ("password=abc", "password=abcd"): ("written differently: 13 bytes, was 12",),
    (json.dumps(list(range(9))), "[]"): (*(f"[{n}] is removed, was {n}" for n in range(6)), "and 3 more"),
}


@pytest.mark.parametrize(("sides", "output"), SIDES.items())
def test_each_difference_has_one_line(sides: tuple[str, str], output: tuple[str, ...]) -> None:
    before, after = sides
    assert describe_changes(before.encode(), after.encode(), ("", ""), tree, Mask()) == output
