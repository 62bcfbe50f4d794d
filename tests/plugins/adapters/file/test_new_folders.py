"""New folders get the permissions of `mode`, also where systemd forbids a chmod with the set-group-ID bit."""

import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest
from esb_plugins.adapters.file.durable_files import make_parents


@pytest.fixture(autouse=True)
def umask_of_the_unit() -> Iterator[None]:
    before = os.umask(0o007)
    yield
    os.umask(before)


def modes_below(folder: Path) -> set[int]:
    return {stat.S_IMODE(path.stat().st_mode) for path in folder.rglob("*")}


def refuse_chmod(path: Path, mode: int) -> None:
    raise PermissionError(errno.EPERM, "Operation not permitted")


@pytest.mark.parametrize(("file_mode", "wanted"), [(0o640, 0o2750), (0o664, 0o2775), (None, 0o2770)])
def test_folders_below_a_shared_folder_get_their_mode_without_a_chmod(tmp_path, monkeypatch, file_mode, wanted):
    tmp_path.chmod(0o2770)
    monkeypatch.setattr(Path, "chmod", refuse_chmod)
    make_parents(tmp_path / "partners" / "out", "-c1/day/1.json", file_mode)
    assert modes_below(tmp_path) == {wanted}


@pytest.mark.parametrize(("folder", "name"), [("partners/out", "1.json"), ("", "c1/1.json")])
def test_a_retry_sets_the_mode_that_the_first_attempt_could_not_set(tmp_path, monkeypatch, folder, name):
    with monkeypatch.context() as patch, pytest.raises(PermissionError):
        patch.setattr(Path, "chmod", refuse_chmod)
        make_parents(tmp_path / folder, name, 0o664)
    make_parents(tmp_path / folder, name, 0o664)
    assert modes_below(tmp_path) == {0o775}


def test_a_mode_that_can_never_be_set_is_logged_and_holds_up_no_delivery(tmp_path, monkeypatch, caplog):
    tmp_path.chmod(0o2770)
    monkeypatch.setattr(Path, "chmod", refuse_chmod)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert make_parents(tmp_path, "c1/1.json", 0o664).is_dir()
    assert "has the mode 2770 instead of 2775" in caplog.text


def test_an_existing_folder_keeps_its_mode(tmp_path):
    (tmp_path / "c1").mkdir(0o700)
    make_parents(tmp_path, "c1/1.json", 0o664)
    assert modes_below(tmp_path) == {0o700}
