"""A finding that offers a waiver stops a new configuration, until its hint is followed or that waiver is pasted."""

import asyncio
import re
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.paths import ROOT
from support.small_configs import registry

from esb.admin.changes.findings import require_answers
from esb.cli.authoring.check import check_config
from esb.config.loader import load
from esb.config.sections.waivers import with_waiver_offer
from esb.errors import ConfigError, Problem, build_problem

WRONG = re.compile(r"Wrong:\n\n```toml\n(.*?)```", re.DOTALL)
FILE = re.compile(r"`((?:contracts|lookups)/\S+)`:\n\n```(?:json|csv|toml|xml)\n(.*?)```", re.DOTALL)
PAGES = {page.stem: page.read_text() for page in sorted((ROOT / "docs/reference/errors").glob("W*.md"))}
WAIVABLE = [code for code, page in PAGES.items() if WRONG.search(page) and " add:\n  [[waive]]" in page]


def write_wrong_example(code: str, folder: Path) -> Path:
    for name, content in FILE.findall(PAGES[code]):
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(content)
    example = WRONG.findall(PAGES[code])[0].removeprefix("esb = 2\n")
    target = "" if "[target.erp]" in example else '[target.erp]\nmemory = "erp"\n'
    owner = "" if "[defaults]" in example else '[defaults]\nowner = "team@example.org"\n'
    file = folder / "routes.toml"
    file.write_text(f"esb = 2\n{owner}{target}{example}")
    return file


def list_refusals(file: Path) -> set[str]:
    try:
        asyncio.run(require_answers(load(file, registry()), registry()))
    except ConfigError as refusal:
        return set(map(str, refusal.problems))
    return set()


@pytest.mark.parametrize("code", [code for code, page in PAGES.items() if WRONG.search(page)])
def test_a_start_refuses_exactly_the_findings_that_fail_the_check(code: str, tmp_path: Path) -> None:
    file = write_wrong_example(code, tmp_path)
    _, problems, _ = check_config(file, registry())
    findings = {str(problem) for problem in problems if problem.severity == "error" and problem.code.startswith("W")}
    assert list_refusals(file) == findings
    assert all("This blocks the start" in finding for finding in findings)


def test_a_finding_that_needs_a_contract_stops_a_start_too(tmp_path: Path) -> None:
    (tmp_path / "contracts").mkdir()
    for name, content in re.findall(r"`(\S+)`:\n\n```\w+\n(.*?)```", PAGES["W446"], re.DOTALL):
        (tmp_path / name).write_text(content)
    [finding] = list_refusals(tmp_path / "routes.toml")
    assert " W446 " in finding


@pytest.mark.parametrize("code", WAIVABLE)
async def test_the_wrong_example_starts_only_with_the_offered_waiver(code: str, tmp_path: Path) -> None:
    file = write_wrong_example(code, tmp_path)
    text = file.read_text()
    with pytest.raises(ConfigError) as refusal:
        await require_answers(load(file, registry()), registry())

    findings = refusal.value.problems
    assert code in {finding.code for finding in findings}
    waivers = [finding.hint.partition(" add:\n")[2] for finding in findings if finding.code == code]
    others = [f'[[waive]]\ncode = "{one.code}"\nat = "{one.place}"\nreason = "x"' for one in findings]
    file.write_text("\n".join([text, *waivers, *(other for other in others if code not in other)]))
    remaining = await require_answers(load(file, registry()), registry())
    assert code not in {warning.code for warning in remaining}


def test_another_warning_stays_a_warning() -> None:
    warning = Problem("W322", "not used", place="target.erp", severity="warning")
    assert with_waiver_offer(warning, {}) == warning


@pytest.mark.parametrize(
    ("place", "at"),
    [
        ("map.order.v2.total", "map.order.v2"),
        ("map.order.total", "map.order"),
        ("map.order", "map.order"),
        ("rates.2027.csv:3", "rates.2027.csv:3"),
        ("bus", "bus"),
    ],
)
def test_the_offered_waiver_names_the_whole_section_even_if_its_name_has_a_dot(place: str, at: str) -> None:
    warning = replace(build_problem("W470", "absent", "", "it is meant"), place=place)
    assert f'at = "{at}"' in with_waiver_offer(warning, {"map": {"order": {}, "order.v2": {}}, "bus": {}}).hint
