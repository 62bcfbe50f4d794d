"""A new feature is one folder, one line in `FEATURES` and one for its command."""

import asyncio
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.bus_process import BusProcess
from support.paths import ROOT
from support.waiting import until

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.archive]
file = "out"
[route.orders]
from = { file = "drop" }
to = ["archive"]
"""
FEATURE = {
    "__init__.py": """
from contextlib import asynccontextmanager

from esb.hooks import hook

NEEDS = ("page",)

@hook
@asynccontextmanager
async def esb_open(bus):
    from .endpoints import Pulse

    bus.maintenance.add("pulse", bus.parts.add(Pulse()).beat)
    yield

@hook
def esb_endpoints():
    from esb.admin.endpoints import list_declared

    from . import endpoints

    return list_declared(endpoints)

@hook
def esb_pages():
    from .pages import PAGE_PART

    return PAGE_PART
""",
    "endpoints.py": """
from typing import TypedDict

from esb.admin.endpoints.declarations import get
from esb.admin.request_types import NoParameters

class Pulse:
    beats = 0

    async def beat(self):
        self.beats += 1

class Beats(TypedDict):
    beats: int

@get("/pulse")
async def read_pulse(control, request: NoParameters) -> Beats:
    "The runs of the job."
    return {"beats": control.require_bus().parts[Pulse].beats}
""",
    "commands.py": """
import click

from esb.cli.client import call_api
from esb.cli.options import config_option

from .endpoints import read_pulse

@click.command()
@config_option
def pulse(file):
    click.echo(f"{call_api(file, read_pulse)['beats']} beats")
""",
    "pages.py": """
from esb.features.page.page_part import Page, PagePart
from esb.features.page.page_request import MenuEntry

from .endpoints import read_pulse

async def show_pulse(page_request):
    return page_request.render("pulse/beats.html", **await page_request.get(read_pulse))

PAGE_PART = PagePart(
    pages=[Page("GET", "/ui/pulse", show_pulse)], menu=[MenuEntry("Pulse", "/ui/pulse", "system", "Bus")]
)
""",
    "templates/beats.html": """
{% extends "layout.html" %}
{% block head %}<link rel="stylesheet" href="{{ static_url("pulse.css") }}">{% endblock %}
{% block content %}<h1>{{ beats }} beats</h1>{% endblock %}
""",
    "static/pulse.css": "h1 { color: red }",
}
LINES_OUTSIDE = {
    "features/__init__.py": ("FEATURES: Final = (", '"pulse",'),
    "cli/__init__.py": ('    "Control": {', '"pulse": ("features.pulse.commands", "Show the pulse"),'),
}
"""For each file, a line that it has and the new line after it."""
ESB = [sys.executable, "-c", "from esb.cli import main; main()"]


def copy_with_feature(folder: Path) -> None:
    package = shutil.copytree(ROOT / "esb", folder / "esb")
    (package / "docs").symlink_to(ROOT / "docs")  # its place in a wheel
    for name, text in FEATURE.items():
        file = package / "features" / "pulse" / name
        file.parent.mkdir(exist_ok=True)
        file.write_text(text)
    for name, (known, new) in LINES_OUTSIDE.items():
        lines = (package / name).read_text().split("\n")
        lines.insert(lines.index(known) + 1, new)
        (package / name).write_text("\n".join(lines))


@pytest.mark.slow
async def test_a_feature_adds_a_job_an_endpoint_a_command_and_a_page_with_two_lines_outside(tmp_path: Path) -> None:
    copy_with_feature(tmp_path / "copy")
    (tmp_path / "routes.toml").write_text(CONFIG)
    (tmp_path / "drop").mkdir()
    env = {"PYTHONPATH": str(tmp_path / "copy")}

    async def typed(*words: str) -> str:
        return await asyncio.to_thread(
            subprocess.check_output, [*ESB, *words], cwd=tmp_path, env=os.environ | env, text=True
        )

    async with BusProcess(tmp_path, [*ESB, "run"], env).running() as bus:

        async def has_beaten() -> bool:
            return (await bus.ask("/pulse"))[1]["beats"] > 0

        await until(has_beaten, "the job does not run", seconds=60, pause=0.2)
        assert "/pulse" in (await bus.ask("/openapi.json"))[1]["paths"]

        assert re.fullmatch(r"[1-9]\d* beats\n", await typed("pulse"))
        assert "Show the pulse" in await typed("help", "all")

        status, page = await bus.ask("/ui/pulse")
        assert status == 200
        assert re.search(r"<h1>[1-9]\d* beats</h1>", page)
        [style] = re.findall(r'href="(/static/pulse[^"]*)"', page)
        assert await bus.ask(style) == (200, FEATURE["static/pulse.css"])
        menu = (await bus.ask("/"))[1].partition("</nav>")[0]
        assert re.findall(r'<a href="/ui/(\w+)"', menu)[-3:] == ["system", "pulse", "help"]
        assert bus.stop() == 0


def test_no_two_features_have_a_static_file_of_one_name() -> None:
    names = [path.name for path in ROOT.glob("esb/features/*/static/*")]
    assert len(names) == len(set(names)) > 0
