"""An appended file gets no line twice, however many deliveries a restored store repeats (R29)."""

import sqlite3
import time
from pathlib import Path
from unittest.mock import Mock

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
    assert (bool(ids.written({"old": 0})), bool(ids.written({"new": 0}))) == (False, True)


def test_a_damaged_index_is_an_error_that_names_it(tmp_path: Path) -> None:
    (tmp_path / "ids").write_bytes(b"x" * 1000)
    with pytest.raises(OSError, match="ids: file is not a database"):
        WrittenIds(tmp_path / "ids").written({"any": 0})


def test_the_index_is_opened_once_and_again_when_it_has_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader, writer = WrittenIds(tmp_path / "ids"), WrittenIds(tmp_path / "ids")
    writer.add(["a"], 100)
    connect = Mock(wraps=sqlite3.connect)
    monkeypatch.setattr(sqlite3, "connect", connect)
    assert [bool(reader.written({name: 0})) for name in "abab"] == [True, False, True, False]
    assert connect.call_count == 1
    writer.add(["b"], 100)
    assert bool(reader.written({"b": 0}))
    (tmp_path / "ids").unlink()
    writer.add(["c"], 100)
    assert [bool(reader.written({name: 0})) for name in "abc"] == [False, False, True]
