"""`make site` builds a site that needs no network, and fails on a dead link. The tests use a manual of three pages."""

import runpy
import shutil
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlencode

import pytest
from playwright.async_api import Browser, expect
from support.dry_runs import run_command
from support.page_bus import check_accessibility, open_page_bus, open_tab, take_screenshots
from support.paths import ROOT
from support.questions import EVERYDAY_QUESTIONS

from esb.cli.docs import MAX_HITS
from esb.manual.index import build_index

pytestmark = pytest.mark.slow

HITS_ON_SITE = """words => {
    Object.assign(document.querySelector("[name=q]"), { value: words }).dispatchEvent(new Event("input"));
    return [...document.querySelectorAll("#hits > *")].map(item => item.textContent);
}"""
HITS_ON_PAGE = """async q => {
    const html = await (await fetch(`/ui/help?${new URLSearchParams({ q })}`)).text();
    const found = new DOMParser().parseFromString(html, "text/html").querySelectorAll(".found h2, .found h2 + p");
    return [...found].map(item => item.textContent);
}"""
ODD_SEARCHES = (
    "padLeft()", "[retry.NAME]", "max_age", "esb held release", "to", "constructor", "__proto__", "certif", "Größe 日本",
    "if then else in DataWeave", "validations, queues, queues", "xyzzy", "äE203 in bus.time_zone", "(.*", "watermark",
)  # fmt: skip


def build(folder: Path, link: str) -> subprocess.CompletedProcess[str]:
    """Builds a manual that has this link into `folder/site`."""
    (folder / "docs").mkdir()
    (folder / "CHANGELOG.md").write_text("# Changelog\n\n## First\n\nSee the [start](docs/README.md).\n")
    (folder / "docs" / "README.md").write_text(f"# Start\n\n[Queues](queues.md), [more]({link})\n")
    (folder / "docs" / "queues.md").write_text("# Queues\n\n## `Backlog = { ... }`\n\nA quorum keeps `<b>it</b>`.\n")
    command = [sys.executable, ROOT / "docs" / "site" / "build.py", folder / "docs", folder / "site"]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("link", ["gone.md", "queues.md#gone", "#gone", "../CHANGELOG.md#gone"])
def test_a_dead_link_or_anchor_fails_the_build(tmp_path: Path, link: str) -> None:
    built = build(tmp_path, link)
    assert built.returncode == 1
    assert ("anchor does not exist" if "#" in link else "dead link") in built.stderr


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("site")
    built = build(folder, "../CHANGELOG.md#first")
    assert built.returncode == 0, built.stderr
    return folder / "site" / "html"


@pytest.mark.asyncio(loop_scope="module")
async def test_the_search_works_from_a_folder_and_loads_nothing_from_elsewhere(browser: Browser, site: Path) -> None:
    async with open_tab(browser, site.as_uri(), offline=True) as tab:
        await tab.goto((site / "index.html").as_uri())
        await tab.keyboard.type("/quorums\n")
        await expect(tab.locator("#hits p")).to_have_text("A quorum keeps <b>it</b>.")
        await tab.get_by_role("searchbox").fill("<img src=x> quor")
        await expect(tab.locator("#found")).to_have_text("The best pages for “<img src=x> quor”")
        await tab.get_by_role("link", name="Queues › Backlog = { ... }").click()
        await expect(tab.locator("h2:target")).to_contain_text("Backlog")
        await tab.go_back()
        await expect(tab.get_by_role("searchbox")).to_have_value("<img src=x> quor")


@pytest.mark.asyncio(loop_scope="module")
async def test_site_page_and_command_have_the_same_hits(browser: Browser, site: Path, tmp_path: Path) -> None:
    """The small site gets the index of the real manual."""
    copy, index = shutil.copytree(site, tmp_path / "site"), build_index(ROOT / "docs")
    write_search_index = runpy.run_path(str(ROOT / "docs" / "site" / "build.py"))["write_search_index"]
    write_search_index(index, (entry.path for entry in index.entries), copy)
    async with (
        open_page_bus(tmp_path, "esb = 2") as bus,
        open_tab(browser, bus.url) as page,
        open_tab(browser, copy.as_uri(), offline=True) as tab,
    ):
        await tab.goto((copy / "search.html").as_uri())
        await page.goto(f"/ui/help?{urlencode({'q': '<i>resend</i> a message'})}")
        await expect(page.locator("h1")).to_contain_text("<i>resend</i>")
        await check_accessibility(page)
        await take_screenshots(page, "help-search")
        for words in (*EVERYDAY_QUESTIONS, *ODD_SEARCHES):
            on_site = await tab.evaluate(HITS_ON_SITE, words)
            assert on_site == await page.evaluate(HITS_ON_PAGE, words), words
            code, output = run_command("docs", "--search", words)
            hits = [] if code else [hit.splitlines() for hit in output.split("\n\n")]
            printed = [text for title, *line, _ in hits for text in (title, "".join(line).strip())]
            assert printed == on_site[: 2 * MAX_HITS], words
