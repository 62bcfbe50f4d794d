"""The note that keeps a start from loading files that were held back."""

import os
from pathlib import Path

import pytest

from esb.config.loader import load
from esb.config.locations import reject_files, rejection_reason
from esb.plugin.registry import load_plugins


def test_two_workers_that_reject_the_files_at_once_both_succeed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "routes.toml").write_text("esb = 2\n")
    config, fsync = load(tmp_path / "routes.toml", load_plugins()), os.fsync
    config.data_folder.mkdir()

    def let_the_other_write(file: int) -> None:
        monkeypatch.setattr(os, "fsync", fsync)
        reject_files(config, "held back")

    monkeypatch.setattr(os, "fsync", let_the_other_write)
    reject_files(config, "held back")
    assert rejection_reason(config.file) == "held back"
