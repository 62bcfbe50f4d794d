"""The stores that earlier releases have written, where the archives of `.ci/compat` are present."""

from __future__ import annotations

import os
import tarfile
from pathlib import Path

from support.paths import ROOT

from esb.store.sqlite.locations import find_stores

RELEASE_ARCHIVES = sorted(
    Path(os.environ.get("ESB_COMPAT", ROOT.parent / "shared" / "compat")).glob("baseline_*.tar.gz")
)


def unpack_stores(archive: Path, folder: Path) -> list[Path]:
    with tarfile.open(archive) as tar:
        for member in tar:
            if member.isfile() and "/var/" in member.name and not member.name.endswith("/reserve"):
                (folder / member.name).parent.mkdir(parents=True, exist_ok=True)
                (folder / member.name).write_bytes(tar.extractfile(member).read())
    return [store for data in folder.glob("baseline/*/var") for store in find_stores(data).values()]
