"""Generates the page about the formats of `routes.toml` from the table of their differences."""

from __future__ import annotations

import sys
from pathlib import Path

from esb.message.config_format import DIFFERENCES


def _format_subject(subject: str) -> str:
    rows = [
        "| "
        + " | ".join(cell.replace("|", "\\|") for cell in (item.example, item.in_format_1, item.in_format_2))
        + " |"
        for item in DIFFERENCES.values()
        if item.subject == subject
    ]
    return "\n".join([f"### {subject}", "", "| example | format 1 | format 2 |", "| --- | --- | --- |", *rows, ""])


def build_page() -> str:
    """The whole text of `docs/reference/format-2.md`."""
    head = Path(__file__).with_name("format_page.md.in").read_text("utf-8")
    subjects = dict.fromkeys(item.subject for item in DIFFERENCES.values())
    tables = map(_format_subject, subjects)
    return "\n".join([head, "<!-- differences: begin -->\n", *tables, "<!-- differences: end -->\n"])


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(build_page(), "utf-8")
