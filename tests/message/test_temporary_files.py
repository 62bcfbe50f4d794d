"""Each process has one temporary folder, and a start removes the folders of dead processes."""

import ast
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.source_rules import list_sources

from esb.cli import esb
from esb.engine.store.sqlite.open_checks import as_store_error
from esb.message.temporary_files import MAX_PARENT_BYTES, remove_abandoned_folders, temporary_folder

OWNER = """
from esb.message.temporary_files import temporary_folder
(temporary_folder() / "key").touch()
print(temporary_folder(), flush=True)
input()
"""
MAKERS = {"mkdtemp", "mkstemp", "TemporaryDirectory", "TemporaryFile", "NamedTemporaryFile"}
"""A spooled file is left out: it has no name, and a small one needs no folder."""
WITHOUT_A_BUS = ("esb/testing/", "esb/network/peer_servers.py", "esb/config/xslt/saxon_main.py")


@pytest.fixture
def parent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return tmp_path


def start_owner() -> tuple[subprocess.Popen[str], Path]:
    process = subprocess.Popen([sys.executable, "-c", OWNER], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    return process, Path(process.stdout.readline().strip())


@pytest.mark.slow
def test_a_start_removes_the_folder_of_a_killed_process_and_keeps_that_of_a_living_one(parent):
    living, kept = start_owner()
    killed, left = start_owner()
    with living, killed:
        killed.kill()
        killed.wait()
        assert (left / "key").exists()
        CliRunner().invoke(esb, ["run", "-f", str(parent / "missing.toml")])
        assert list(parent.glob("*/key")) == [kept / "key"]
        living.communicate("\n")
    assert list(parent.iterdir()) == []


def test_other_folders_and_links_stay(parent):
    others = ["esb-pgp-keys", "esb-tmp-mine", "esb-backup"]
    for name in others:
        (parent / name).mkdir(0o700)
    (parent / "esb-tmp-12345678").symlink_to("esb-backup")
    remove_abandoned_folders()
    assert {path.name for path in parent.iterdir()} == {*others, "esb-tmp-12345678"}
    assert list((parent / "esb-backup").iterdir()) == []


@pytest.mark.parametrize(
    ("name", "mode"), [("esb-tmp-incoming", 0o755), ("esb-tmp-incoming", 0o700), ("esb-run-20260101", 0o755)]
)
def test_a_folder_of_the_user_stays_although_its_name_fits(parent, name, mode):
    folder = parent / name
    folder.mkdir()
    folder.chmod(mode)
    (folder / "order.xml").touch()
    os.utime(folder, (0, 0))
    remove_abandoned_folders()
    assert list(folder.iterdir()) == [folder / "order.xml"]


def test_the_folder_is_private_and_in_tmpdir_and_returns_after_a_cleaner_has_removed_it(parent):
    first = temporary_folder()
    remove_abandoned_folders()
    assert (temporary_folder(), first.parent, first.stat().st_mode & 0o777) == (first, parent, 0o700)
    shutil.rmtree(first)
    assert temporary_folder().is_dir()


def test_only_a_socket_leaves_a_long_tmpdir(parent, monkeypatch):
    long = parent / ("x" * MAX_PARENT_BYTES)
    long.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(long))
    assert (temporary_folder().parent, temporary_folder(for_socket=True).parent) == (long, Path("/tmp"))


def test_the_error_says_that_no_folder_can_be_written(parent, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(parent / "missing"))
    with pytest.raises(OSError, match=r"no folder for temporary files .*missing: No such file.* set TMPDIR"):
        temporary_folder()


def test_the_error_of_sqlite_says_that_no_folder_can_be_written():
    error = sqlite3.OperationalError("disk I/O error")
    error.sqlite_errorcode = sqlite3.SQLITE_IOERR_GETTEMPPATH
    found = as_store_error(error)
    assert (found.code, "no folder for temporary files" in str(found)) == ("S587", True)


@pytest.mark.slow
def test_a_store_is_created_without_a_temporary_folder(tmp_path):
    if not shutil.which("unshare") or subprocess.run(["unshare", "--mount", "true"], check=False).returncode:
        pytest.skip("it needs the right to mount")
    script = """for folder in /tmp /var/tmp; do mount --rbind $folder $folder; mount -o remount,bind,ro $folder; done
    mount -t tmpfs tmpfs "$1"; cd /tmp; unset TMPDIR; exec "$0" -c "$2" "$1"
    """
    code = "import sys, pathlib, esb.engine.store.sqlite.open_checks as checks\n"
    code += "assert checks.create_database(pathlib.Path(sys.argv[1]), 'node')"
    subprocess.run(["unshare", "--mount", "sh", "-ec", script, sys.executable, tmp_path, code], check=True)


def test_every_temporary_file_of_a_bus_names_its_folder():
    without_folder = [
        f"{source.name}:{node.lineno}"
        for source in list_sources()
        if "tempfile" in source.text and not source.name.startswith(WITHOUT_A_BUS)
        for node in source.nodes
        if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] in MAKERS
        if "dir" not in {keyword.arg for keyword in node.keywords}
    ]
    assert without_folder == []
