"""An appended file gets no line twice, however many deliveries a restored store repeats (R29)."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from esb_plugins.adapters.file import journal
from esb_plugins.adapters.file.written_ids import MEMORY_S, WrittenIds


@pytest.mark.parametrize("name", ["a?b #%.txt", "n" * 240], ids=["signs", "long"])
def test_deliveries_that_left_the_journal_are_still_known(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(journal, "MAX_ENTRIES", 10)
    created, writer, other = time.time(), journal.Journal(tmp_path, name), journal.Journal(tmp_path, name)
    with writer.lock():
        for number in range(28):
            writer.append(f"d{number}", b"line\n")
    for reader in (writer, other, journal.Journal(tmp_path, name)):
        with reader.lock():
            assert [number for number in range(29) if not reader.contains(f"d{number}", created)] == [28]
            assert not reader.contains("d0", created + 86_400), "a later message with the same id is another one"


def test_old_ids_are_deleted(tmp_path: Path) -> None:
    ids = WrittenIds(tmp_path / "ids")
    ids.add(["old"], 100)
    ids.add(["new"], 101 + MEMORY_S)
    assert (ids.contains("old", 0), ids.contains("new", 0)) == (False, True)


def test_a_damaged_index_is_an_error_that_names_it(tmp_path: Path) -> None:
    (tmp_path / "ids").write_bytes(b"x" * 1000)
    with pytest.raises(OSError, match="ids: file is not a database"):
        WrittenIds(tmp_path / "ids").contains("any", 0)
