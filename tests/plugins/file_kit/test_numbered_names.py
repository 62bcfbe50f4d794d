"""A name that repeats gets a number, and the search for it stays short."""

import os
import random
from pathlib import Path

import pytest
from esb_plugins.adapters.file import durable_files
from esb_plugins.file_kit.numbered_names import TooManyFiles, names_to_try, remote_names_to_try


def names_up_to(last: int) -> set[str]:
    return {"a.csv", *(f"a-{number}.csv" for number in range(2, last + 1))}


@pytest.mark.parametrize("last", [1, 7, 8, 9, 16, 35_040, 140_000])
async def test_the_next_number_is_found_with_few_questions(last: int) -> None:
    used = names_up_to(last)
    asked = []

    async def is_used(name: str) -> bool:
        asked.append(name)
        return name in used

    free = await anext(name async for name in remote_names_to_try("a.csv", is_used) if not await is_used(name))
    assert free == f"a-{last + 1}.csv"
    assert free == next(name for name in names_to_try("a.csv", used.__contains__) if name not in used)
    assert len(asked) < 45


def test_a_repeat_finds_its_file_in_a_folder_with_gaps() -> None:
    used = set(random.Random(1).sample(sorted(names_up_to(200)), 120))
    written = set()
    for _ in range(100):
        written.add(next(name for name in names_to_try("a.csv", used.__contains__) if name not in used))
        used |= written
        unseen = set(written)
        for name in names_to_try("a.csv", used.__contains__, earlier="all"):
            if name not in used:
                break
            unseen.discard(name)
        assert not unseen


def test_the_search_ends_on_a_server_that_has_every_name() -> None:
    with pytest.raises(TooManyFiles):
        list(names_to_try("a", lambda name: True))


def test_a_move_that_a_crash_has_interrupted_leaves_one_file(tmp_path: Path) -> None:
    for name in (*names_up_to(40), "new"):
        (tmp_path / name).touch()
    os.link(tmp_path / "new", tmp_path / "a-41.csv")
    assert durable_files.move_file(tmp_path / "new", tmp_path, "a.csv").name == "a-41.csv"
