"""The stores that earlier releases have written, where the archives of `.ci/compat` are present."""

from __future__ import annotations

import os
import tarfile
import tomllib
from pathlib import Path

from support.paths import ROOT

from esb.engine.store.sqlite.locations import find_stores

RELEASE_ARCHIVES = sorted(
    Path(os.environ.get("ESB_COMPAT", ROOT.parent / "shared" / "compat")).glob("baseline_*.tar.gz")
)
ARCHIVES_WITHOUT_CHAIN = [
    archive for archive in RELEASE_ARCHIVES if archive.name.startswith(("baseline_33037ad", "baseline_75d72ee3"))
]
"""The releases whose audit journal has no chain, so that a start adds it."""


def unpack_stores(archive: Path, folder: Path) -> list[Path]:
    """The stores of the buses that are not encrypted. `.ci/compat` opens the others with their keys."""
    with tarfile.open(archive) as tar:
        for member in tar:
            is_wanted = "/var/" in member.name or member.name.endswith("/routes.toml")
            if member.isfile() and is_wanted and not member.name.endswith("/reserve"):
                (folder / member.name).parent.mkdir(parents=True, exist_ok=True)
                (folder / member.name).write_bytes(tar.extractfile(member).read())
    plain = [data for data in folder.glob("baseline/*/var") if not _is_encrypted(data.parent / "routes.toml")]
    return [store for data in plain for store in find_stores(data).values()]


def _is_encrypted(routes: Path) -> bool:
    return "encrypt" in tomllib.loads(routes.read_text()).get("bus", {})
