"""A route of a template equals one written by hand. An error is reported with both places."""

import re
from pathlib import Path

import pytest
from support.small_configs import BEGIN, errors, registry, written

from esb.config.loader import load
from esb.config.tools.effective_values import effective_config, flatten

PARTNER = """[template.partner]
params.name = {}
params.settled = { type = "duration", default = "10s" }
params.to = { type = "list", default = ["erp"] }
[template.partner.route]
about = "Orders of ${name}, $${name} and {CEL}"
from = { file = "partners/${name}", match = "*.xml", settled = "${settled}" }
to = "${to}"
"""
USED = PARTNER + '[route.acme]\ntemplate = "partner"\n'


def test_a_route_of_a_template_is_the_one_that_would_be_written_by_hand(tmp_path: Path) -> None:
    text = USED + 'with = { name = "acme" }\nfrom = { match = "*.txt" }\n'
    route = load(written(tmp_path, BEGIN + text), registry()).routes["acme"]
    (source,) = route.sources
    assert route.about == "Orders of acme, ${name} and {CEL}"
    assert (source.options.folder, source.options.match, source.options.settled) == ("partners/acme", "*.txt", 10.0)
    assert [to.target for to in route.to] == ["erp"]


def test_relative_paths_count_from_the_file_of_the_route(tmp_path: Path) -> None:
    text = BEGIN.replace("esb = 2", 'esb = 2\ninclude = ["shared/*.toml"]')
    file = written(tmp_path, text + USED.removeprefix(PARTNER) + 'with = { name = "acme" }\n', shared__partner=PARTNER)
    (source,) = load(file, registry()).routes["acme"].sources
    assert source.folder is None


def test_every_value_says_whether_the_route_or_its_template_has_it(tmp_path: Path) -> None:
    text = USED + 'with = { name = "acme", settled = "1m" }\nfrom = { match = "*.txt" }\n'
    config = load(written(tmp_path, BEGIN + text), registry())
    found = {
        key: value for key, value in flatten(effective_config(config, registry())) if key.startswith("route.acme.")
    }
    assert found["route.acme.from.file"].origin == "routes.toml:13"
    assert (found["route.acme.from.match"].origin, found["route.acme.from.match"].over) == (
        "routes.toml:18",
        "routes.toml:13",
    )
    assert found["route.acme.from.settled"].origin == "routes.toml:17"
    assert found["route.acme.to"].origin == "routes.toml:10"


def output(text: str) -> list[str]:
    """Errors without the folder of the configuration."""
    return [re.sub(r"\S+/routes.toml", "routes.toml", line) for line in errors(BEGIN + text)]


FAULTS = {
    'template = "partnr"': '16:12 E272 route "acme": no template named "partnr"; did you mean "partner"?',
    "with = {}": '16:1 E272 route "acme": with needs a template; write template = "NAME"',
    'template = "partner"': '15:8 E111 route "acme": "name" is missing; add name = ...',
    'template = "partner"\nwith = { name = 5 }': '17:17 E112 route "acme": "name" must be a string, not an integer; write name '
    '= "5"',
    'template = "partner"\nwith = { name = "a", setled = "5s" }': '17:22 E110 route "acme": unknown key "setled"; did you '
    'mean "settled"?',
    'template = "partner"\nwith = { name = "a", settled = "5" }': '17:32 E112 route "acme": "settled" is wrong: "5" is not a '
    'duration; write "5s"',
    'template = "partner"\nwith = { name = "a", to = ["epr"] }': '17:29 E206 route "acme": no target named "epr" (goes into '
    'routes.toml:14); did you mean "erp"?',
    'template = "partner"\nwith = { name = "a" }\nfrom = { mtach = "x" }': '18:10 E110 route "acme": unknown key "mtach"; did '
    'you mean "match"?',
}  # fmt: skip


@pytest.mark.parametrize(("text", "expected"), FAULTS.items())
def test_an_error_in_a_route_of_a_template_is_reported_once(text: str, expected: str) -> None:
    assert output(PARTNER + "[route.acme]\n" + text) == [expected]


def test_an_error_inside_a_template_names_each_route_that_uses_it() -> None:
    text = USED.replace(", settled =", ", setled =") + 'with = { name = "acme" }\n[route.bolt]\ntemplate = "partner"\n'
    assert output(text + 'with = { name = "bolt", settled = "1m" }\n') == [
        '13:54 E110 route "acme": unknown key "setled" (used in routes.toml:16); did you mean "settled"?',
        '13:54 E110 route "bolt": unknown key "setled" (used in routes.toml:19); did you mean "settled"?',
    ]


def test_a_template_with_an_unfilled_placeholder_is_an_error_whether_used_or_not() -> None:
    (line,) = errors(BEGIN + PARTNER.replace("partners/${name}", "partners/${nam}"))
    assert line.startswith('13:17 E273 template "partner": no parameter named "nam"; did you mean "name"?')
