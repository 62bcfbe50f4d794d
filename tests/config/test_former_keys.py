"""A renamed key or value is refused with its present spelling, but a stored configuration with it still runs."""

from collections.abc import Callable
from datetime import date
from pathlib import Path
from typing import NamedTuple

import pytest
from support.small_configs import BEGIN, found, registry

from esb.config.loader import load_earlier
from esb.config.locations import ConfigSnapshot
from esb.config.model import Config
from esb.config.sections.waivers import is_waived
from esb.errors import Problem


class Renamed(NamedTuple):
    text: str
    hint: str
    has_meaning: Callable[[Config], bool]


RENAMED = {
    "canary.table": Renamed(
        '[bus]\ncanary = { table = "next.toml" }',
        'rename it to "config"',
        lambda config: config.bus.canary.config == "next.toml",
    ),
    "value of a login": Renamed(
        '[secrets]\np = "env:P"\n[auth.a]\nheader = "X-Key"\nvalue = "secret:p"',
        'rename it to "secret"',
        lambda config: config.auth["a"].secret == "secret:p",
    ),
    "order by name": Renamed(
        '[route.r]\nfrom = { file = "in", order = "name" }\nto = ["erp"]',
        'write "path", which means the same',
        lambda config: config.routes["r"].sources[0].options.order == "path",
    ),
    "order in a list of sources": Renamed(
        '[route.r]\nfrom = [{ memory = "in" }, { file = "in", order = "name" }]\nto = ["erp"]',
        'write "path", which means the same',
        lambda config: config.routes["r"].sources[1].options.order == "path",
    ),
}


@pytest.mark.parametrize("name", RENAMED)
def test_a_file_with_the_former_spelling_is_refused_with_the_present_one(name: str) -> None:
    hints = [problem.hint for problem in found(BEGIN + RENAMED[name].text) if problem.severity == "error"]
    assert RENAMED[name].hint in hints


@pytest.mark.parametrize("name", RENAMED)
def test_a_stored_configuration_keeps_the_meaning_of_the_former_spelling(tmp_path: Path, name: str) -> None:
    snapshot = ConfigSnapshot(texts={"routes.toml": BEGIN + RENAMED[name].text}, folder=tmp_path)
    stored = load_earlier(tmp_path / "routes.toml", registry(), snapshot)
    assert stored.errors == ()
    assert RENAMED[name].has_meaning(stored)


FORM = """[notify.ben]
webhook = "https://chat.example.org/ben"
owners = ["ben"]
[template.partner]
editors = ["ann"]
approvers = ["ben"]
params.name = {}
route = { from = { memory = "${name}" }, to = ["erp"] }
[route.acme]
template = "partner"
with = { name = "acme" }
"""


def test_the_form_of_a_template_is_refused_with_the_advice_to_use_rows() -> None:
    hints = [problem.hint for problem in found(BEGIN + FORM) if problem.code == "E110"]
    assert ['move it to a [lookup.NAME] with templates = ["partner"]' in hint for hint in hints] == [True, True]


def test_a_stored_configuration_with_a_form_keeps_its_routes(tmp_path: Path) -> None:
    snapshot = ConfigSnapshot(texts={"routes.toml": BEGIN + FORM}, folder=tmp_path)
    stored = load_earlier(tmp_path / "routes.toml", registry(), snapshot)
    assert stored.errors == ()
    assert [to.target for to in stored.routes["acme"].to] == ["erp"]


def test_a_stored_waiver_without_a_doubt_still_accepts_each_guess_at_its_place(tmp_path: Path) -> None:
    text = BEGIN + '[[waive]]\ncode = "W481"\nat = "route.r"\nreason = "meant"\nuntil = 2999-01-01'
    assert "E251" in [problem.code for problem in found(text)]
    snapshot = ConfigSnapshot(texts={"routes.toml": text}, folder=tmp_path)
    stored = load_earlier(tmp_path / "routes.toml", registry(), snapshot)
    assert stored.errors == ()
    assert is_waived(Problem("W481", "a line looks like totals", place="route.r.do.0"), stored, date(2027, 1, 1))


def test_only_the_option_of_a_source_is_renamed(tmp_path: Path) -> None:
    snapshot = ConfigSnapshot(texts={"routes.toml": BEGIN + '[var]\norder = "name"'}, folder=tmp_path)
    assert load_earlier(tmp_path / "routes.toml", registry(), snapshot).var["order"] == "name"
