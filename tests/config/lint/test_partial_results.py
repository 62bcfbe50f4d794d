"""Warnings of routes that deliver less than they seem to."""

import re

import pytest
from support.small_configs import lint_messages

KEEP = 'do = [{ keep = "body.n > 0", reason = "none" }]'
BEGIN = f"""esb = 2
defaults = {{ owner = "a@example.org" }}
target = {{ a = {{ file = "a" }}, b = {{ file = "b" }}, picky = {{ file = "c", {KEEP} }} }}
[route.r]
from = {{ http = "POST /r" }}
"""
SET = '{ split = "body" }, { set = { "body.n" = "body.n * 2" } }, { gather = "split"'
CASE = f'{{ name = "one", when = "body.n < 9", {KEEP}, to = ["a"] }}'
OTHER = '{ name = "two", when = "body.m < 9", to = ["b"] }'
FILTERED = f'{{ target = "a", {KEEP} }}'


def codes(steps: str, recipients: str) -> str:
    lines = lint_messages(f'{BEGIN}do = [{{ read = "json" }}, {steps}]\n{recipients}')
    return " ".join(re.findall(r"\b(?:W34\d|E\d{3})\b", str(lines)))


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        (SET + " }", ""),
        (SET + ", whole = true }", ""),
        (SET + ", whole = false }", ""),
        ('{ split = "body", once = "{body.n}" }, { gather = "split" }', ""),
        ('{ split = "body", once = "{body.n}" }, { gather = "split", whole = true }', "E343"),
        ('{ gather = "{body.n}", until = { idle = "1s" }, whole = true }', "E343"),
    ],
)
def test_a_written_whole_must_be_possible(steps: str, expected: str) -> None:
    assert codes(steps, 'to = ["a"]') == expected


@pytest.mark.parametrize(
    ("recipients", "expected"),
    [
        (f'to = ["b"]\ncases = [{CASE}]', "W343"),
        (f'match = "all"\ncases = [{CASE}, {OTHER}]', "W343"),
        (f'match = "all"\ncases = [{CASE}, {OTHER.replace("m <", "n >")}]', ""),
        (f"cases = [{CASE}, {OTHER}]", ""),
        ('to = [{ slip = "{body.to}", allow = ["a", "picky"] }]', "W343"),
        ('to = [{ from = "{body.to}", allow = ["a", "picky"] }]', ""),
        (f'to = [{FILTERED}, "a"]', "W343"),
        (f'to = [{FILTERED}, "a"]\ncases = [{OTHER}]', "W343"),
        (f'to = ["a", {FILTERED}]', ""),
        (f'to = [{FILTERED}, "b", "picky"]', ""),
    ],
)
def test_a_filter_that_reaches_other_recipients_is_reported(recipients: str, expected: str) -> None:
    assert codes("", recipients) == expected
