"""The stores that earlier releases have written, where the archives of `.ci/compat` are present, and their source."""

import os
import runpy
import shutil
import subprocess
import sys
import tarfile
import tomllib
from pathlib import Path

import pytest
from support.paths import ROOT

from esb.engine.store.sqlite.locations import find_stores

LAST_RELEASE = "c3d521057"
LAST_VERSION = "2.0.0"
RELEASE_1_0 = "0bc9c7d0"
RELEASE_ARCHIVES = sorted(
    Path(os.environ.get("ESB_COMPAT", ROOT.parent / "shared" / "compat")).glob("baseline_*.tar.gz")
)
ARCHIVES_WITHOUT_CHAIN = [
    archive for archive in RELEASE_ARCHIVES if archive.name.startswith(("baseline_33037ad", "baseline_75d72ee3"))
]
"""The releases whose audit journal has no chain, so that a start adds it."""
UPGRADE_PROGRAM = ROOT / ".ci" / "upgrade.py"
_UPGRADE_STEPS = runpy.run_path(str(UPGRADE_PROGRAM))
upgrade_text = _UPGRADE_STEPS["upgrade_text"]
waive_findings = _UPGRADE_STEPS["waive_findings"]


def unpack_buses(archive: Path, folder: Path) -> list[Path]:
    """The folders of all buses, without their backups."""
    with tarfile.open(archive) as tar:
        for member in tar:
            if member.isfile() and "/copy/" not in member.name and not member.name.endswith("/reserve"):
                (folder / member.name).parent.mkdir(parents=True, exist_ok=True)
                (folder / member.name).write_bytes(tar.extractfile(member).read())
    return [data.parent for data in sorted(folder.glob("baseline/*/var"))]


def follow_upgrade_steps(bus: Path) -> None:
    """Changes the configuration in the folder of an unpacked bus as the changelog asks."""
    environment = {**os.environ, "ESB": str(Path(sys.executable).with_name("esb"))}
    subprocess.run([sys.executable, UPGRADE_PROGRAM], cwd=bus, env=environment, check=True)


def unpack_stores(archive: Path, folder: Path) -> dict[Path, list[str]]:
    """The stores of all buses, each with its keys. A plain store has none."""
    buses = unpack_buses(archive, folder)
    return {store: _read_keys(bus) for bus in buses for store in find_stores(bus / "var").values()}


def unpack_source(commit: str, folder: Path, *more: str) -> Path:
    """Returns a folder for PYTHONPATH with the packages of a commit, and `more` of its files. Skips the test in a copy
    without that commit."""
    if shutil.which("git") is None:
        pytest.skip(f"needs git, and the commit {commit}")
    # esb refuses a plugin that its group may write, which is the default of an archive.
    command = ["git", "-c", "tar.umask=022", "archive", commit, "esb", "plugins", *more]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if done.returncode:
        pytest.skip(f"needs the commit {commit}: {done.stderr.decode().strip()}")
    subprocess.run(["tar", "x"], cwd=folder, input=done.stdout, check=True)
    (folder / "plugins").rename(folder / "esb_plugins")
    _share_bytecode(folder, ROOT / ".build" / "bytecode" / commit)
    return folder


def _share_bytecode(source: Path, shared: Path) -> None:
    """Compiling a release takes seconds. Its bytecode fits all copies, because their files have the time of the commit."""
    for package in {file.parent for file in source.glob("esb*/**/*.py")}:
        cache = shared / package.relative_to(source)
        cache.mkdir(parents=True, exist_ok=True)
        (package / "__pycache__").symlink_to(cache)


def _read_keys(bus: Path) -> list[str]:
    is_encrypted = "encrypt" in tomllib.loads((bus / "routes.toml").read_text()).get("bus", {})
    return (bus / "secrets/store.key").read_text().split() if is_encrypted else []


def unpack_release(commit: str, version: str, folder: Path) -> Path:
    """Like `unpack_source`, with the metadata by which that esb knows its own version."""
    source = unpack_source(commit, folder)
    metadata = source / f"esb-{version}.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text(f"Name: esb\nVersion: {version}\n")
    return source
