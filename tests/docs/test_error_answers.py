"""The answers that pages of A codes show: their routes, put together in one bus, give them to the calls of the pages."""

import asyncio
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.bus_process import BusProcess
from support.documents import blocks, commands, shows
from support.paths import ROOT
from support.ports import free_port

pytestmark = pytest.mark.slow

PAGES = [page for page in sorted((ROOT / "docs" / "reference" / "errors").glob("A*.md")) if blocks(page)]
HEAD = """
esb = 2
[bus]
http = "127.0.0.1:{port}"
[defaults]
owner = "you@example.org"
[target.out]
memory = "out"
"""


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """Of the bus."""
    folder, found = tmp_path_factory.mktemp("answers"), free_port()
    routes = "".join(block.text for page in PAGES for block in blocks(page) if block.kind == "toml")
    (folder / "routes.toml").write_text(HEAD.format(port=found) + routes)
    for name, text in {"partners.keys": "", "hook.key": "0123456789abcdef0123456789abcdef"}.items():
        (folder / name).write_text(text)
        (folder / name).chmod(0o600)
    running_bus = BusProcess(folder)
    running_bus.start()
    try:
        asyncio.run(running_bus.ready(found))
        yield found
    finally:
        running_bus.stop()


@pytest.mark.parametrize("page", PAGES, ids=[page.stem for page in PAGES])
@pytest.mark.curl
def test_a_call_gets_the_answer_that_its_page_shows(page: Path, port: int) -> None:
    (command,) = [item for block in blocks(page) if block.kind == "console" for item in commands(block)]
    line = re.sub(r":8080\b", f":{port}", command.text)
    output = subprocess.run(line, shell=True, capture_output=True, text=True, timeout=60)
    assert output.returncode == 0, output.stderr
    assert shows(output.stdout, command.shown), output.stdout
    assert f'"code":"{page.stem}"' in output.stdout


def test_there_are_nine_of_them() -> None:
    assert len(PAGES) == 9
