"""A pytest plugin that chooses the tests of one page of the manual: `--page=docs/tasks/dates.md`.

These are the tests that name the page, in any tier but `soak`, and the quick rules for all pages.
"""

import inspect
import re
from pathlib import Path

import pytest
from support.paths import ROOT
from support.tiers import tier_of

FOR_ALL_PAGES = tuple(ROOT / "tests" / name for name in ("docs", "manual", "repository"))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--page", type=Path, help="run the tests of this page of the manual")


def pytest_configure(config: pytest.Config) -> None:
    if (page := config.getoption("--page")) and not page.is_file():
        raise pytest.UsageError(f"there is no page {page}")


def is_for_all_pages(file: Path) -> bool:
    return any(map(file.is_relative_to, FOR_ALL_PAGES))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    page = config.getoption("--page")
    if page and collection_path.match("test_*.py") and not is_for_all_pages(collection_path):
        return page.name not in collection_path.read_text() or None
    return None


def names_page(item: pytest.Function, page: Path) -> bool:
    """Whether the page is in the id of the test, in its function, or in a constant of its module that reads it."""
    stem, name = re.escape(page.stem), re.escape(page.name)
    return bool(
        re.search(rf"[\[/]{stem}[-. \]]", item.name)
        or re.search(rf'["/]{stem}(\.md)?"', inspect.getsource(item.function).partition("def ")[2])
        or re.search(rf'(?m)^[^\s@].* = .*ROOT / .*["/]{name}"', item.path.read_text())
    )


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    if page := config.getoption("--page"):
        rules = {item for item in items if is_for_all_pages(item.path) and tier_of(item) == "quick"}
        chosen = rules | {item for item in items if item not in rules and names_page(item, page)}
        config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
        items[:] = [item for item in items if item in chosen]
