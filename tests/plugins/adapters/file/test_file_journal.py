"""Appended lines: a confirmed line is in the file once, and a failed or torn line never counts."""

import errno
import threading
from pathlib import Path

import pytest
from esb_plugins.adapters.file import journal as module
from esb_plugins.adapters.file.journal import Journal
from hypothesis import given, settings
from hypothesis import strategies as st

from esb import BodyLines

NOTES = ".esb-all.jsonl.journal"


def make(folder: Path) -> Journal:
    return Journal(folder, "all.jsonl")


def forget_confirmation(folder: Path) -> None:
    """Makes the last write one that a crash has interrupted."""
    (folder / NOTES).write_text((folder / NOTES).read_text().removesuffix(module.CONFIRMED))


def test_a_line_is_written_once_and_half_a_line_is_cut_off(tmp_path: Path) -> None:
    journal = make(tmp_path)
    journal.append("one", b"first\n")
    journal.append("two", b"second\n")
    with (tmp_path / "all.jsonl").open("r+b") as file:
        file.truncate(9)
    forget_confirmation(tmp_path)
    again = make(tmp_path)
    assert again.contains("one")
    assert not again.contains("two")
    again.append("two", b"second\n")
    assert (tmp_path / "all.jsonl").read_bytes() == b"first\nsecond\n"


def test_half_of_the_very_first_line_is_cut_off(tmp_path: Path) -> None:
    make(tmp_path).append("a", b"123456789\n")
    with (tmp_path / "all.jsonl").open("r+b") as file:
        file.truncate(5)
    forget_confirmation(tmp_path)
    make(tmp_path).append("a", b"123456789\n")
    assert (tmp_path / "all.jsonl").read_bytes() == b"123456789\n"


@pytest.mark.parametrize("written", [0, 3, 6])
def test_a_line_that_could_not_be_written_is_never_taken_for_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, written: int
) -> None:
    journal, real = make(tmp_path), module.append_bytes

    def full(path: Path, data: bytes) -> None:
        if path.name == "all.jsonl":
            real(path, data[:written])
            raise OSError(errno.ENOSPC, "No space left on device")
        real(path, data)

    monkeypatch.setattr(module, "append_bytes", full)
    with pytest.raises(OSError):
        journal.append("a", b"first\n")
    monkeypatch.setattr(module, "append_bytes", real)
    assert not journal.contains("a")
    journal.append("b", b"second line\n")
    assert (tmp_path / "all.jsonl").read_bytes() == b"second line\n"
    again = make(tmp_path)
    assert again.contains("b")
    assert not again.contains("a"), "the delivery would be lost: its repeat is answered as written"


def test_a_crash_before_the_repair_does_not_make_a_failed_line_count(tmp_path: Path) -> None:
    journal = make(tmp_path)
    journal.append("b", b"second line\n")
    entry = (tmp_path / NOTES).read_text().splitlines()[-2].split(" ")
    (tmp_path / NOTES).write_text(f"{entry[0]} 0 6 1 all.jsonl a\n" + " ".join(entry) + "\n")
    again = make(tmp_path)
    assert again.contains("b")
    assert not again.contains("a")


def test_a_file_that_its_reader_moved_away_begins_again_and_its_lines_are_not_written_again(tmp_path: Path) -> None:
    journal = make(tmp_path)
    journal.append("a", b"one\n")
    (tmp_path / "all.jsonl").rename(tmp_path / "taken")
    journal.append("b", b"two\n")
    assert (tmp_path / "all.jsonl").read_bytes() == b"two\n"
    again = make(tmp_path)
    assert again.contains("a")
    assert again.contains("b")


def test_a_line_that_was_not_written_before_its_file_was_moved_away_is_written_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Killed between the note and the line, and then the reader takes the file."""
    journal, real = make(tmp_path), module.append_bytes
    journal.append("a", b"one\n")

    def killed(path: Path, data: bytes) -> None:
        if path.name == "all.jsonl":
            raise KeyboardInterrupt
        real(path, data)

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(module, "append_bytes", killed)
        journal.append("b", b"two\n")
    (tmp_path / "all.jsonl").rename(tmp_path / "taken")
    again = make(tmp_path)
    assert again.contains("a")
    assert not again.contains("b"), "it would be lost: it is in no file"


def test_what_another_program_appended_stays(tmp_path: Path) -> None:
    journal = make(tmp_path)
    journal.append("a", b"one\n")
    with (tmp_path / "all.jsonl").open("ab") as file:
        file.write(b"theirs\n")
    journal.append("b", b"two\n")
    assert (tmp_path / "all.jsonl").read_bytes() == b"one\ntheirs\ntwo\n"
    assert make(tmp_path).contains("a")


def test_a_line_that_another_program_appends_during_a_write_stays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def overtaken(path: Path, data: bytes) -> None:
        _REAL(path, data)
        if path.name == NOTES:
            _REAL(tmp_path / "all.jsonl", b"theirs\n")

    monkeypatch.setattr(module, "append_bytes", overtaken)
    make(tmp_path).append("a", b"one\n")
    assert (tmp_path / "all.jsonl").read_bytes() == b"theirs\none\n"


@settings(max_examples=60, deadline=None)
@given(st.lists(st.tuples(st.sampled_from("abcdef"), st.sampled_from(["whole", "torn", "restart"])), max_size=12))
@pytest.mark.slow
def test_in_any_order_of_failures_and_restarts_each_answered_line_is_there_once(
    tmp_path_factory: pytest.TempPathFactory, events: list[tuple[str, str]]
) -> None:
    folder = tmp_path_factory.mktemp("lines")
    journal, answered = make(folder), set()
    for name, event in events:
        if event == "restart":
            journal = make(folder)
        elif event == "torn" and not journal.contains(name):
            with pytest.MonkeyPatch.context() as patch, pytest.raises(OSError):
                patch.setattr(module, "append_bytes", _tearing)
                journal.append(name, f"{name}{name}{name}\n".encode())
        elif not journal.contains(name):
            journal.append(name, f"{name}{name}{name}\n".encode())
            answered.add(name)
        else:
            assert name in answered
    make(folder)
    lines = (folder / "all.jsonl").read_text().splitlines() if (folder / "all.jsonl").exists() else []
    assert sorted(lines) == sorted(f"{name}{name}{name}" for name in answered)


_REAL = module.append_bytes


def _tearing(path: Path, data: bytes) -> None:
    _REAL(path, data[:2] if path.name == "all.jsonl" else data)
    if path.name == "all.jsonl":
        raise OSError(errno.EIO, "Input/output error")


def test_several_workers_append_to_one_file_and_each_line_is_there_once(tmp_path: Path) -> None:
    """Each has a journal of its own in memory, and some deliveries come to both."""

    def write(worker: str) -> None:
        journal = make(tmp_path)
        for n in range(60):
            name = f"{n}" if n % 10 == 0 else f"{worker}-{n}"
            with journal.lock():
                if not journal.contains(name):
                    journal.append(name, f"{name}\n".encode())

    threads = [threading.Thread(target=write, args=(worker,)) for worker in ("a", "b", "c")]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    wanted = [f"{n}" if n % 10 == 0 else f"{worker}-{n}" for worker in ("a", "b", "c") for n in range(60)]
    assert sorted((tmp_path / "all.jsonl").read_text().splitlines()) == sorted(set(wanted))


def test_a_half_line_of_another_worker_is_cut_off_before_the_next_line(tmp_path: Path) -> None:
    one = make(tmp_path)
    with one.lock():
        one.append("a", b"first\n")
    with (tmp_path / NOTES).open("a") as notes:
        notes.write(f"{(tmp_path / 'all.jsonl').stat().st_ino} 6 13 2 all.jsonl b\n")
    with (tmp_path / "all.jsonl").open("a") as file:
        file.write("sec")
    with one.lock():
        assert (one.contains("a"), one.contains("b")) == (True, False)
        one.append("b", b"second\n")
    assert (tmp_path / "all.jsonl").read_text() == "first\nsecond\n"


THREE = [
    BodyLines("1.book", b"h\none\n", 2),
    BodyLines("2.book", b"h\ntwo\n", 2),
    BodyLines("3.book", b"h\nthree\n", 2),
]


@pytest.mark.slow
@pytest.mark.parametrize("is_moved", [False, True])
@pytest.mark.parametrize("file", [NOTES, "all.jsonl"])
def test_a_kill_at_any_byte_of_a_shared_write_loses_doubles_and_tears_no_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file: str, is_moved: bool
) -> None:
    """A file that is moved away after the kill cannot show which lines it has, so they are written again."""

    def killed(path: Path, data: bytes) -> None:
        _REAL(path, data[:cut] if path.name == file else data)
        if path.name == file:
            raise KeyboardInterrupt

    monkeypatch.setattr(module.os, "fsync", lambda _: None)
    for cut in range(120 if file == NOTES else 17):
        (folder := tmp_path / str(cut)).mkdir()
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
            patch.setattr(module, "append_bytes", killed)
            make(folder).append_all(iter(THREE))
        if is_moved:
            (folder / "all.jsonl").rename(folder / "taken")
        again = make(folder)
        left = [item for item in THREE if not again.contains(item.delivery_id)]
        assert len(left) == (3 if is_moved or file == NOTES else sum(cut < end for end in (6, 10, 16)))
        if left:
            again.append_all(iter(left))
        assert (folder / "all.jsonl").read_bytes() == b"h\none\ntwo\nthree\n"
        assert make(folder).written(dict.fromkeys(["1.book", "2.book", "3.book"], 0)) == {"1.book", "2.book", "3.book"}
