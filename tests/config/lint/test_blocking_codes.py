"""Each code of the list stops a new configuration, until its hint is followed or its waiver is pasted."""

import re
from pathlib import Path

import pytest
from support.small_configs import registry

from esb.admin.changes.findings import require_answers
from esb.config.blocking_codes import BLOCKING_CODES, as_finding
from esb.config.loader import load
from esb.config.tools.error_pages import read_error_page
from esb.errors import ConfigError, Problem

WRONG = re.compile(r"Wrong:\n\n```toml\n(.*?)```", re.DOTALL)
FILE = re.compile(r"`(contracts/\S+)`:\n\n```json\n(.*?)```", re.DOTALL)
PAGES = {code: read_error_page(code) or "" for code in BLOCKING_CODES}


@pytest.mark.parametrize("code", [code for code, page in PAGES.items() if WRONG.search(page)])
async def test_the_wrong_example_starts_only_with_the_offered_waiver(code: str, tmp_path: Path) -> None:
    (tmp_path / "contracts").mkdir()
    for name, content in FILE.findall(PAGES[code]):
        (tmp_path / name).write_text(content)
    example = WRONG.findall(PAGES[code])[0]
    target = "" if "[target.erp]" in example else '[target.erp]\nmemory = "erp"\n'
    owner = "" if "[defaults]" in example else '[defaults]\nowner = "team@example.org"\n'
    text = f"esb = 2\n{owner}{target}{example}"
    file = tmp_path / "routes.toml"
    file.write_text(text)
    with pytest.raises(ConfigError) as refusal:
        await require_answers(load(file, registry()), registry())

    findings = refusal.value.problems
    assert code in {finding.code for finding in findings}
    waivers = [finding.hint.partition(" add:\n")[2] for finding in findings if finding.code == code]
    others = [
        f'[[waive]]\ncode = "{one.code}"\nat = "{one.place}"\nreason = "x"\nuntil = 2030-12-31' for one in findings
    ]
    file.write_text("\n".join([text, *waivers, *(other for other in others if code not in other)]))
    remaining = await require_answers(load(file, registry()), registry())
    assert code not in {warning.code for warning in remaining}


def test_another_warning_stays_a_warning() -> None:
    warning = Problem("W322", "not used", place="target.erp", severity="warning")
    assert as_finding(warning, {}) == warning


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
    warning = Problem("W470", "absent", place=place, severity="warning")
    assert f'at = "{at}"' in as_finding(warning, {"map": {"order": {}, "order.v2": {}}, "bus": {}}).hint
