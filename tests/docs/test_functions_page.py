"""docs/reference/functions.md names every function, and its examples give the results beside them."""

from __future__ import annotations

import json
import re
from functools import cache
from zoneinfo import ZoneInfo

import pytest
from support.expression_scope import SCOPE
from support.paths import ROOT
from support.small_configs import registry

from esb.expressions import Environment
from esb.expressions.macros import LOOP_FORMS
from esb.message.config_format import LATEST_FORMAT, ConfigFormat

PAGE = (ROOT / "docs" / "reference" / "functions.md").read_text()
EXAMPLES = re.findall(r"^\| `([^`]+)` \| `([^`]+)` \|", PAGE, re.MULTILINE)
"""The rows with one expression and its result as JSON."""


@cache
def environment() -> Environment:
    return Environment(registry().functions, zone=ZoneInfo("Europe/Berlin"), format=ConfigFormat(LATEST_FORMAT))


def test_every_function_is_on_the_page() -> None:
    names = [*environment().functions, *LOOP_FORMS]
    assert [name for name in names if not re.search(rf"\b{re.escape(name)}\(", PAGE)] == []
    assert len(EXAMPLES) > 80


@pytest.mark.parametrize(("example", "result"), EXAMPLES)
def test_an_example_gives_its_result(example: str, result: str) -> None:
    program = environment().compile(f"toJson({example})")
    assert json.loads(program.evaluate(SCOPE), parse_float=str) == json.loads(result, parse_float=str)
    assert program.warnings == ()
