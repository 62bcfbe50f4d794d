"""The check opens each step, and reports a failure at its place."""

from pathlib import Path

import pytest
from support.small_configs import BEGIN, registry, written

from esb.clock import SystemClock
from esb.config.lint.trial_open import try_open_steps
from esb.config.loader import load, load_with_problems
from esb.config.model import Config
from esb.config.sections.expressions import build_environment
from esb.engine.routing.component_services import BusServices

OPEN = '[route.a]\nfrom = { http = "POST /a" }\n'


async def opened(folder: Path, text: str, **files: str) -> list[str]:
    """The problems that opening the steps finds in an otherwise valid configuration."""
    config = load(written(folder, text, **files), registry())
    return [
        f"{Path(problem.file or '').name}:{problem.line}:{problem.column} {problem.code} {problem.message}"
        for problem in await problems_of(config)
    ]


async def problems_of(config: Config) -> list:  # type: ignore[type-arg]
    async with BusServices(config, registry(), SystemClock()) as services:
        services.environment = build_environment(config, registry())
        return await try_open_steps(config, services.open)


async def test_a_configuration_whose_steps_can_be_opened_is_right(tmp_path: Path) -> None:
    assert await opened(tmp_path, BEGIN + OPEN + 'do = [{ read = "json" }]\nto = "erp"\n') == []


async def test_every_step_that_cannot_be_opened_is_reported_at_its_option(tmp_path: Path) -> None:
    text = OPEN + (
        'do = [\n  { read = "json" },\n  { check = "order@1" },\n  { split = "body.a[0]" },\n'
        '  { set = { "bdy.x" = \'1\' } },\n  { map = "m", into = "header.x" },\n]\nto = "erp"\n[map.m]\nx = \'1\'\n'
    )
    assert await opened(tmp_path, BEGIN + text) == [
        'routes.toml:11:13 E232 route "a": there is no contract "order@1" in contracts/',
        'routes.toml:12:13 E231 route "a": "body.a[0]" is not a path at "[0]". Write names with dots, '
        "other names as body.Order['@id']",
        'routes.toml:13:11 E231 route "a": "bdy.x" is not a path. Begin with body or header, as in "body.Order.Total"',
        'routes.toml:14:23 E231 route "a": "header.x" is not a path. Begin with body, as in "body.Order.Total"',
    ]


async def test_the_same_fault_in_two_places_is_reported_at_both_and_a_shared_step_once(tmp_path: Path) -> None:
    steps = '[steps.s]\ndo = [{ read = "json" }, { check = "y@1" }]\n'
    a = OPEN + 'do = [{ use = "s" }, { check = "x@1" }]\nto = "erp"\n'
    b = a.replace("route.a", "route.b").replace("/a", "/b")
    found = await opened(tmp_path, BEGIN + steps + a + b)
    assert [line.split(" ")[:2] for line in found] == [
        ["routes.toml:8:36", "E232"], ["routes.toml:11:32", "E232"], ["routes.toml:15:32", "E232"],
    ]  # fmt: skip


async def test_a_stylesheet_is_looked_for_beside_the_file_that_names_it(tmp_path: Path) -> None:
    sheet = '<xsl:stylesheet version="1.0" xmlns:xsl="http://www.w3.org/1999/XSL/Transform"/>'
    (tmp_path / "routes.d" / "maps").mkdir(parents=True)
    (tmp_path / "routes.d" / "maps" / "x.xsl").write_text(sheet)
    route = OPEN + 'do = [{ read = "xml" }, { xslt = "maps/x.xsl" }]\nto = "erp"\n'
    assert await opened(tmp_path, 'include = ["routes.d/a.toml"]\n' + BEGIN, routes_d__a=route) == []
    (line,) = await opened(tmp_path, BEGIN + route)
    assert line.startswith('routes.toml:9:34 E121 route "a": file not found: "maps/x.xsl"')


@pytest.mark.slow
@pytest.mark.parametrize("count", [50, pytest.param(500, marks=pytest.mark.soak)])
async def test_many_routes_are_checked_without_a_problem(tmp_path: Path, count: int) -> None:
    route = """
[route.r{n}]
from = {{ http = "POST /r{n}" }}
do = [{{ read = "xml", bad = "reply 422" }}, {{ keep = 'body.Order.Kind != "{n}"', reason = "x" }}, {{ write = "json" }}]
once = '{{body.Order["@id"]}}'
cases = [
  {{ name = "big", when = 'decimal(body.Order.Total) >= {n}', to = ["erp"] }},
  {{ name = "rest", otherwise = true, to = ["erp"] }},
]
"""
    file = written(tmp_path, BEGIN + "".join(route.format(n=number) for number in range(count)))
    config, problems = load_with_problems(file, registry(), {})
    assert config is not None
    problems += await problems_of(config)
    assert problems == []
    assert len(config.routes) == count
