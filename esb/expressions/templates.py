"""Compiled templates: texts with `{CEL}` placeholders."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from esb.expressions.escaping import require_value
from esb.expressions.program import Program


class TemplateProgram:
    """A compiled template: texts and programs in order. `constant` is the text of a template without placeholders."""

    __slots__ = ("constant", "segments", "text")

    def __init__(self, text: str, segments: tuple[str | Program, ...]) -> None:
        self.text: Final = text
        self.segments: Final = segments
        literals = [segment for segment in segments if isinstance(segment, str)]
        self.constant: Final = "".join(literals) if len(literals) == len(segments) else None

    def fill(self, scope: Mapping[str, Any], quote: str | None = None) -> Any:
        """Returns the text, with each value escaped for `quote`. A template that is a single placeholder returns the
        value itself when `quote` is None.

        Raises MissingField or ExpressionError, also for null.
        """
        if self.constant is not None:
            return self.constant
        if len(self.segments) == 1 and quote is None:
            program = self.segments[0]
            assert isinstance(program, Program)
            return require_value(program.evaluate(scope), program.text, program.offset)
        return "".join(
            [segment if isinstance(segment, str) else segment.text_value(scope, quote) for segment in self.segments]
        )
