"""Cells of a lookup or a decision table that have lost their value, such as `#N/A`.

The table stays in use, because it may be a nightly export. Only a message that reads or sends such a cell is held.
"""

from typing import Any, ClassVar, Final

from esb.message.guesses import note_guess
from esb.message.values.typed_values import TypedText

_REMEDY: Final = "correct the cell in the table"


class FaultyCell(TypedText):
    """The text of a cell of a lookup or decision table that has lost its value, such as `#N/A`.

    `fault` says where it is, and what has happened to it.
    """

    __slots__ = ("fault",)
    fault: str
    exists: ClassVar[bool] = False
    """Whether this process has loaded one. Until then nothing searches for them."""

    @classmethod
    def of(cls, text: str, fault: str) -> FaultyCell:
        cls.exists = True
        cell = cls(text)
        cell.fault = fault
        return cell


def read_cell[T](value: T) -> T:
    """Returns a value that an expression reads, and holds the message if it is a FaultyCell."""
    if isinstance(value, FaultyCell):
        note_guess(f"a cell has lost its value: {value.fault}", _REMEDY, is_notice=True)
    return value


def note_faulty_cells(tree: Any) -> None:
    """Holds the message if a tree that is being written has a FaultyCell."""
    if not FaultyCell.exists:
        return
    if isinstance(tree, (dict, list)):
        items = tree.values() if isinstance(tree, dict) else tree
        for item in items:
            if type(item) is not str:
                note_faulty_cells(item)
    else:
        read_cell(tree)
