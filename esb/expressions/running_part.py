"""Finds the part of an expression that a thread evaluates, so that a guess can name its operator.

As for an error, the number of the generated line tells the part. So a value without a guess pays nothing.
"""

from collections.abc import Sequence
from inspect import currentframe
from types import FrameType
from typing import Any, Final

from msgspec import Struct

PARTS_NAME: Final = "parts of the lines"
"""The key of `LineParts` among the globals of generated code. No variable of a module can have this name."""


class GeneratedLine(Struct, frozen=True):
    """A line of generated Python. `node` is the part of the expression that may fail there, and `base` the first name
    in its chain of fields.
    """

    text: str
    node: Any = None
    base: str = ""

    @property
    def can_guess(self) -> bool:
        """Whether this line may have to guess what a value of the message means.

        That is so if it calls a function for a part of the expression that reads the message.
        """
        return self.node is not None and self.node.rules is not None and "(" in self.text


class LineParts:
    """Maps the running line of a generated module to its node of the expression, if that node can make a guess."""

    __slots__ = ("_by_instruction", "_lines")

    def __init__(self, lines: Sequence[GeneratedLine]) -> None:
        self._lines = lines
        self._by_instruction: dict[tuple[str, int], Any] = {}
        """Python searches the whole function for a line number, and each row of a file may ask."""

    def find(self, frame: FrameType) -> Any:
        """Returns the expression node that a stack frame of the generated code evaluates, or None if it cannot
        guess.
        """
        instruction = (frame.f_code.co_name, frame.f_lasti)
        if instruction not in self._by_instruction:
            line = self._lines[frame.f_lineno - 1]
            self._by_instruction[instruction] = line.node if line.can_guess else None
        return self._by_instruction[instruction]


def running_part() -> Any:
    """Searches the call stack for the expression node that is being evaluated, so that a guess can name it. Returns the
    innermost node that can guess, or None outside of expressions.
    """
    frame = currentframe()
    while frame is not None:
        parts = frame.f_globals.get(PARTS_NAME)
        node = None if parts is None else parts.find(frame)
        if node is not None:
            return node
        frame = frame.f_back
    return None
