"""The contents of a job's targets, without the IDs, ports and times that differ between any two runs."""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

from support.jobs.site import Site

Results = dict[str, list[str]]

_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|\b[0-9a-f]{20,32}\b|(?<=127\.0\.0\.1:)\d+")


def read_results(site: Site) -> Results:
    """The files of each folder, the rows of each database, the messages of each partner, and the senders' answers."""
    folders = {target["file"] for target in site.page.config["target"].values() if "file" in target}
    found = {
        **{f"folder {name}": _read_files(site.folder / name) for name in folders},
        **{path.name: _read_rows(path, site.queries.get(path.name)) for path in site.folder.glob("*.db")},
        **{name: read() for name, read in site.receivers.items()},
        "answers": enumerate(site.answers),
    }
    return {name: sorted(_mask(repr(item)) for item in items) for name, items in found.items()}


def _read_files(folder: Path) -> Iterator[tuple[str, bytes]]:
    for path in folder.rglob("*"):
        name = path.relative_to(folder)
        if path.is_file() and not any(part.startswith(".") for part in name.parts):
            yield str(name), path.read_bytes()


def _read_rows(path: Path, query: str | None) -> Iterator[tuple[object, ...]]:
    with closing(sqlite3.connect(path, timeout=60)) as database:
        if query:
            yield from database.execute(query)
            return
        for (table,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
            yield from ((table, *row) for row in database.execute(f'SELECT * FROM "{table}"'))


def _mask(text: str) -> str:
    """Only the present is masked, in the spellings of ISO, HL7 and EDI. The dates of the samples stay."""
    days = "|".join(f"{datetime.now(UTC) + timedelta(days=offset):%y-?%m-?%d}" for offset in (-1, 0, 1))
    return re.sub(rf"(20)?({days})([T *:-]?\d\d:?\d\d(:?\d\d(\.\d+)?)?)?", "NOW", _ID.sub("ID", text))
