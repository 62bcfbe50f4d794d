"""`esb check` warns of a write that has no form for null, or for a foreign letter."""

import pytest
from support.small_configs import found

CONFIG = """esb = 2
defaults = { owner = "a" }
target.out.memory = "out"
route.r = { from = SOURCE, do = [STEPS], to = ["out"] }
"""
MEMORY = '{ memory = "r" }'
SQL = '{ sql = "sqlite:///a.db", table = "t", growing = "id" }'
JSON = '{ read = "json" }, '
XML = '{ write = "xml", root = "R" }'
CSV = '{ write = "csv", columns = ["a"], encoding = "windows-1252" }'


def warns(source: str, steps: str, field: str = "") -> bool:
    text = CONFIG.replace("SOURCE", source).replace("STEPS", steps) + (f"map.m.a = '{field}'\n" if field else "")
    problems = found(text)
    assert not [problem for problem in problems if problem.code.startswith("E")], problems
    return any(problem.code == "W327" for problem in problems)


@pytest.mark.parametrize(
    ("source", "field", "is_warned"),
    [
        (MEMORY, "decimal(body.a)", True),
        (MEMORY, 'formatDate(default(body.a, null), "%Y")', True),
        (MEMORY, "decimal(required(body.a))", False),
        (MEMORY, "decimal(default(body.a, 0))", False),
        (MEMORY, "upper(body.a)", False),
        (MEMORY, "body.a", False),
        (SQL, "body.a", True),
        (SQL, "required(body.a)", False),
    ],
)
def test_xml_needs_nulls_behind_a_conversion_or_a_database(source, field, is_warned):
    assert warns(source, JSON + '{ map = "m" }, ' + XML, field) == is_warned


def test_nulls_answers_the_warning():
    for source, steps in ((SQL, JSON), (MEMORY, JSON + '{ set = { "body.a" = "int(body.a)" } }, ')):
        assert warns(source, steps + XML)
        assert not warns(source, steps + XML.replace(" }", ', nulls = "nil" }'))


def test_an_8_bit_file_from_unicode_needs_unmappable():
    assert warns(MEMORY, JSON + CSV)
    assert not warns(MEMORY, JSON + CSV.replace(" }", ', unmappable = "error" }'))
    assert not warns(MEMORY, JSON + CSV.replace("windows-1252", "utf-16"))
    assert not warns(MEMORY, '{ read = "csv", encoding = "windows-1252" }, ' + CSV)
