"""The files of a job's page, and changed copies of its samples."""

import tomllib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from support.documents import blocks
from support.paths import ROOT

FOLDER = ROOT / "docs" / "tasks" / "jobs"
PAGE_NAMES = sorted(page.stem for page in FOLDER.glob("*.md") if page.stem != "README")


class Page:
    def __init__(self, name: str) -> None:
        self.files = {block.file: block.text for block in blocks(FOLDER / f"{name}.md") if block.file}
        self.config: dict[str, Any] = tomllib.loads(self.files["routes.toml"])

    def source(self, route: str) -> dict[str, Any]:
        return self.config["route"][route]["from"]

    def tests(self) -> list[dict[str, Any]]:
        files = (tomllib.loads(text) for name, text in self.files.items() if name.endswith(".toml"))
        return [test for file in files for test in file.get("test", ())]


@dataclass(frozen=True)
class Sample:
    read: Callable[[Page], str]

    def but(self, old: str, new: str) -> Sample:
        return Sample(lambda page: replace_present(self.read(page), old, new))


def replace_present(text: str, old: str, new: str) -> str:
    assert old in text, f"{old!r} is not in {text!r}"
    return text.replace(old, new)


def file(name: str) -> Sample:
    return Sample(lambda page: page.files[name])


def given(index: int = 0) -> Sample:
    """The input of one `[[test]]` of the page."""
    return Sample(lambda page: page.tests()[index]["given"]["text"])


def literal(text: str) -> Sample:
    return Sample(lambda page: text)
