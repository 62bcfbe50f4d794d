"""`make site` builds a site that needs no network, and fails on a dead link. The tests use a manual of three pages."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from playwright.async_api import Browser, expect
from support.paths import ROOT

pytestmark = pytest.mark.slow


def build(folder: Path, link: str) -> subprocess.CompletedProcess[str]:
    """Builds a manual that has this link into `folder/site`."""
    (folder / "docs").mkdir()
    (folder / "CHANGELOG.md").write_text("# Changelog\n\n## First\n\nSee the [start](docs/README.md).\n")
    (folder / "docs" / "README.md").write_text(f"# Start\n\n[Queues](queues.md), [more]({link})\n")
    (folder / "docs" / "queues.md").write_text("# Queues\n\n## Backlog\n\nA quorum keeps it.\n")
    command = [sys.executable, ROOT / "docs" / "site" / "build.py", folder / "docs", folder / "site"]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("link", ["gone.md", "queues.md#gone", "#gone", "../CHANGELOG.md#gone"])
def test_a_dead_link_or_anchor_fails_the_build(tmp_path: Path, link: str) -> None:
    built = build(tmp_path, link)
    assert built.returncode == 1
    assert ("anchor does not exist" if "#" in link else "dead link") in built.stderr


@pytest.mark.asyncio(loop_scope="module")
async def test_the_search_works_from_a_folder_and_loads_nothing_from_elsewhere(
    browser: Browser, tmp_path: Path
) -> None:
    built = build(tmp_path, "../CHANGELOG.md#first")
    assert built.returncode == 0, built.stderr
    page = await browser.new_page(offline=True)
    requested: list[str] = []
    page.on("request", lambda request: requested.append(request.url))
    await page.goto((tmp_path / "site" / "html" / "index.html").as_uri())
    await page.locator(".md-search__button").click()
    await page.get_by_role("combobox").fill("quorum")
    await page.locator("a[href*='#backlog']").click()
    await expect(page).to_have_title("Queues - esb manual")
    assert [url for url in requested if not url.startswith("file:")] == []
