"""The tables and lookups that a configuration has outside the excerpt, so that a map can begin to use them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from esb.config.stored_tables import version_of
from esb.features.workbench.excerpt import TomlSection
from esb.features.workbench.requests import FolderTable

MAX_SPARE_BYTES: Final = 1_000_000
"""The page gets the rows of unused tables up to this size in all."""
_HEAD_BYTES: Final = 4096
_HEAD: Final = re.compile(r"(?:[\s,;|]*[\r\n]|sep=.[\r\n])*[^\r\n]*")
_CSV_OPTION: Final = re.compile(r"""^\s*csv\s*=\s*["']([^"'\n]+)""", re.MULTILINE)


def list_lookup_files(sections: Iterable[TomlSection]) -> dict[str, str]:
    """The CSV file of each lookup; "" for a lookup without one."""
    lookups = (item for item in sections if item.kind == "lookup" and item.name)
    files: dict[str, str] = {}
    for item in lookups:
        files[item.name] = found[1] if (found := _CSV_OPTION.search(item.text)) else files.get(item.name, "")
    return files


def select_within_limit(paths: Iterable[Path], most_bytes: int) -> Iterator[str]:
    """Yields the names of the files of at most `most_bytes`, as far as their sum fits `MAX_SPARE_BYTES`."""
    left = MAX_SPARE_BYTES
    for path in paths:
        with suppress(OSError):
            if (size := path.stat().st_size) <= min(most_bytes, left):
                left -= size
                yield path.name


def describe_tables(paths: Iterable[Path], texts: Mapping[str, str]) -> dict[str, FolderTable]:
    """Describes each CSV file by its header. A file that is in `texts` also gets its text and version."""
    tables: dict[str, FolderTable] = {}
    for path in paths:
        with suppress(OSError), path.open("rb") as file:
            head = _HEAD.match(file.read(_HEAD_BYTES).decode("utf-8-sig", "replace"))
            tables[path.name] = {"head": head[0] if head else ""}
            if (text := texts.get(path.name)) is not None:
                tables[path.name] |= {"text": text, "version": version_of(text.encode())}
    return tables
