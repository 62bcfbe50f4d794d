"""The pages of a table do not show a change as in force after a rollback has taken it back."""

from pathlib import Path

import pytest
from support.table_bus import open_table_bus
from support.users import bearer

from esb.admin.changes import applying
from esb.engine.store.journal_chain import OperatorAction
from esb.features.tables.history import TableChange, find_rolled_back


@pytest.mark.parametrize(
    ("changes", "running", "rolled_back"),
    [
        ("ab bc", "c", ""),
        ("ab bc", "b", "bc"),
        ("ab bc", "a", "ab bc"),
        ("ab ba", "a", ""),  # an undo
        ("ab bc bd", "d", "bc"),  # a change after the rollback
        ("ab bc", "x", ""),  # an edit on disk
        ("ab xy", "y", ""),
    ],
)
def test_the_versions_tell_which_changes_were_rolled_back(changes: str, running: str, rolled_back: str) -> None:
    entries = [
        TableChange(id=name, name="t.csv", at=0, before=name[0], after=name[1], disk="", authors=[])
        for name in reversed(changes.split())
    ]
    assert find_rolled_back(entries, running) == set(rolled_back.split())


async def test_the_history_and_the_page_of_a_change_say_that_it_was_rolled_back(tmp_path: Path) -> None:
    async with open_table_bus(tmp_path) as tables:

        async def read(path: str) -> str:
            return await (await tables.client.get(path, headers=bearer("ada"))).text()

        earlier = tables.bus.config.hash
        await tables.change(code="B", plant="Ulm")
        assert "rolled back" not in await read("/ui/tables/plants.csv/history")
        assert "plants.csv takes back" in await read(f"/ui/config/rollback/{earlier}")
        await applying.roll_back(tables.bus, "", OperatorAction(what="rollback", actor="ada"))
        assert "rolled back" in await read("/ui/tables/plants.csv/history")
        assert "New messages do not use the rows" in await read("/ui/tables/plants.csv/messages")
