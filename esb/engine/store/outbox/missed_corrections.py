"""Finds the messages that a called route made before an operator edited the calling message, and that so lack the
correction.

A correction reaches only the called message. Bodies are numbered in their order, so their rows tell which is older.
"""

import sqlite3
from typing import Any, Final

from esb.engine.store.records import SUCCESSOR_KINDS
from esb.engine.store.sqlite.selects import Columns

_CELLS: Final = Columns("id, uid, made, parent, route, coalesce(body, 0) AS original, coalesce(edited, 0) AS edit")
_MESSAGE: Final = f"SELECT {_CELLS} FROM message WHERE id = ?"
_MEMBERS: Final = f"""SELECT {_CELLS} FROM message JOIN message_facts f USING (id)
WHERE id BETWEEN :first AND :group AND made <> 'source' AND (id = :first OR f.gathered_into = :uid)"""


class MissedCorrections:
    """Finds out whether a message was made in a called route before its caller was corrected.

    An instance is valid for one state of the store.
    """

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        self._of_groups: dict[int, Any] = {}

    def find_caller(self, row: int) -> str:
        """Returns the id of the calling message that was corrected after this message was made of it in a called route.
        Returns "" if there is none.
        """
        caller = self._follow(self._read(row), passed_body=None)
        return "" if caller is None else str(caller.uid)

    def _follow(self, message: Any, passed_body: int | None) -> Any:
        """Walks up the ancestors of a message, and returns the calling message that was corrected after its old body
        had been passed on, or None. `passed_body` is the row of that body.
        """
        if message is None:
            return None
        if message.made == "call":
            caller = self._read(message.parent)
            if caller and passed_body and max(caller.edit, message.edit) > passed_body:
                return caller
            return self._follow(caller, passed_body)
        if message.edit or message.made not in SUCCESSOR_KINDS:
            return None
        if message.made == "gathered":
            return self._follow_members(message)
        return self._follow(self._read(message.parent), message.original)

    def _follow_members(self, group: Any) -> Any:
        if group.id not in self._of_groups:
            rows = self._db.execute(_MEMBERS, {"first": group.parent, "group": group.id, "uid": group.uid}).fetchall()
            callers = (self._follow(member, member.edit or member.original) for member in map(_CELLS.read, rows))
            self._of_groups[group.id] = next(filter(None, callers), None)
        return self._of_groups[group.id]

    def _read(self, row: int | None) -> Any:
        return _CELLS.read(self._db.execute(_MESSAGE, (row,)).fetchone())
