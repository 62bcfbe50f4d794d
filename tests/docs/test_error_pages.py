"""Every code has a page, and every page a code: `esb check --explain CODE` answers for all of them, and what a page shows
as wrong and as right is."""

import asyncio
import re
import tomllib
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.config_schema import fits
from support.paths import ROOT
from support.small_configs import WHOLE

from esb.clock import SystemClock
from esb.config.lint.plain_logins import find_plain_logins
from esb.config.lint.trial_open import try_open_steps
from esb.config.loader import load_with_problems
from esb.config.rules import check_rules
from esb.config.sections.waivers import with_waiver_offer
from esb.config.tools.error_pages import read_error_page
from esb.engine.routing.component_services import BusServices
from esb.errors import Problem
from esb.plugin.registry import load_plugins

PAGES = ROOT / "docs" / "reference" / "errors"
CODE = re.compile(r'"([AEMDSCW]\d{3})"')
SHOWN = re.compile(r"(Wrong|Right):\n\n```toml\n(.*?)```", re.DOTALL)
FILE = re.compile(r"`((?:contracts|lookups)/\S+)`:\n\n```(?:json|csv)\n(.*?)```", re.DOTALL)
TABLES = [
    (page.stem, word, block) for page in sorted(PAGES.glob("*.md")) for word, block in SHOWN.findall(page.read_text())
]
SAYS = [
    (page.stem, *found)
    for page in sorted(PAGES.glob("*.md"))
    for found in re.findall(
        r"Wrong:\n\n```toml\n(.*?)```\n\n`esb check` says:\n\n```text\n(.*?)```", page.read_text(), re.DOTALL
    )
]
REGISTRY = load_plugins()


def codes() -> set[str]:
    files = [*(ROOT / "esb").rglob("*.py"), *(ROOT / "plugins").rglob("*.py")]
    return {code for file in files for code in CODE.findall(file.read_text())} - {"S256"}  # a method of PKCE


def whole(block: str, code: str) -> str:
    """A table of what a page shows: the head, the target erp and an owner are added where the block leaves them out."""
    if code in ("E106", "E168"):
        return block
    owner = "" if "[defaults]" in block else '[defaults]\nowner = "team@example.org"\n'
    target = "" if "[target.erp]" in block or '"erp"' not in block else '[target.erp]\nmemory = "erp"\n'
    return f"{block}{owner}{target}" if block.startswith("esb = ") else f"esb = 2\n{owner}{target}{block}"


def problems(folder: Path, page: str, text: str) -> list[Problem]:
    """What `esb check` says."""
    for name, content in FILE.findall(page):
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(content)
    (folder / "routes.toml").write_text(text)
    table, found = load_with_problems(folder / "routes.toml", REGISTRY, {})
    found = [problem for problem in found if problem.code not in WHOLE or f"# {problem.code} " in page]
    if table is None or any(problem.severity == "error" for problem in found):
        return found

    async def opened() -> list[Problem]:
        async with BusServices(table, REGISTRY, SystemClock()) as services:
            services.open_auths()
            return [*await try_open_steps(table, services.open), *find_plain_logins(table, REGISTRY, services.context)]

    return [*found, *asyncio.run(opened()), *check_rules(table, 0.0).problems]


def test_every_code_has_a_page() -> None:
    assert sorted(codes() - {page.stem for page in PAGES.glob("*.md")}) == []


def test_every_page_has_its_code_and_a_title_and_says_what_to_do() -> None:
    for page in PAGES.glob("*.md"):
        lines = page.read_text().splitlines()
        assert re.fullmatch(rf"# {page.stem} \S.*", lines[0]), page
        assert len(lines) > 3, page
        assert "hat to do" in page.read_text() or "Nothing to do" in page.read_text(), page


def output(found: list[Problem], code: str, text: str, shown: str) -> list[str]:
    """The problems as `esb check` prints them, with the lines counted from the first one that the page shows."""
    above = text[: text.index(shown)].count("\n")
    unanswered = [replace(item, severity="error") if item.is_blocking else item for item in found]
    findings = [with_waiver_offer(item, tomllib.loads(text)) if item.waive_if else item for item in unanswered]
    lines = [
        replace(item, file="routes.toml", line=None if item.line is None else max(1, item.line - above))
        for item in findings
    ]
    return [f"{item}{' (warning)' if item.severity != 'error' else ''}" for item in lines]


@pytest.mark.parametrize(("code", "block", "shown"), SAYS, ids=[code for code, _, _ in SAYS])
def test_what_the_check_says_of_a_wrong_table_stands_on_its_page(
    code: str, block: str, shown: str, tmp_path: Path
) -> None:
    text = whole(block, code)
    page = (PAGES / f"{code}.md").read_text()
    assert "\n".join(output(problems(tmp_path, page, text), code, text, block)) == shown.rstrip("\n")


def test_every_wrong_table_has_what_the_check_says_of_it() -> None:
    assert sorted({code for code, word, _ in TABLES if word == "Wrong"} - {code for code, _, _ in SAYS}) == []


@pytest.mark.parametrize(("code", "word", "block"), TABLES, ids=[f"{code} {word.lower()}" for code, word, _ in TABLES])
def test_what_a_page_shows_fails_and_passes_as_it_says(code: str, word: str, block: str, tmp_path: Path) -> None:
    found = [problem.code for problem in problems(tmp_path, (PAGES / f"{code}.md").read_text(), whole(block, code))]
    if word == "Wrong":
        assert set(found) == {code}
    elif code != "E203":  # its right form names a contract that a page has no room for
        assert found == []


SHAPES = [
    "E110",
    "E111",
    "E112",
    "E113",
    "E114",
    "E115",
    "E140",
    "E143",
    "E165",
    "E166",
    "E170",
    "E201",
    "E202",
    "E203",
    "E205",
    "E360",
]
"""Codes of what is wrong with a table's shape: an editor marks it too. The rest only `esb check` can tell."""


def parsed(text: str) -> bool:
    try:
        tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return False
    return True


def test_what_a_page_shows_as_right_fits_the_schema_of_editors_and_a_wrong_shape_does_not() -> None:
    pages = [(code, word, whole(block, code)) for code, word, block in TABLES]
    assert [code for code, word, text in pages if word == "Right" and not fits(text)] == []
    wrong = {code for code, word, text in pages if word == "Wrong" and parsed(text) and not fits(text)}
    assert sorted(wrong) == SHAPES


def test_the_command_explains_a_code_and_knows_no_other() -> None:
    assert (read_error_page("E203") or "").startswith("# E203")
    assert read_error_page("E999") is None
    assert read_error_page("../x") is None
