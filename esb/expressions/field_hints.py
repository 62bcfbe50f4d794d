"""Makes a hint fit its expression, so that it can be pasted: it gets the real field, and the right quotes."""

import re
from collections.abc import Sequence
from typing import Any, Final

from esb.expressions.checks.operator_types import is_text_cast
from esb.expressions.syntax.syntax_tree import Call, Index, ListLiteral, Macro, Name, Select

_STAND_IN: Final = re.compile(r'"[^"]*"|(?<=\w\()(?P<field>x)(?=[,)])')
"""The `x` of `decimal(x)`. Quoted text is matched only to be skipped, because it may be a value of the message."""
_LOOP: Final = re.compile(r"(?<!math)\.\w+\(x, ")
_LIST: Final = re.compile(r"(?<=rite )list(?=\.map\()|(?<=, or )list(?=\.sortBy\()")
_ADVICE: Final = re.compile(r"\b[Ww]rite |Hint: |^(?=[a-z ]+ \w+\()")
_CALL: Final = re.compile(r"\w\((?:[^()]|\((?:[^()]|\([^()]*\))*\))*\)")
_MAX_FIELD_CHARS: Final = 200


def operand_fields(node: Any, text: str) -> list[str]:
    """Returns the fields that a part of the expression `text` works on, as they are written.

    Of a function and of `in`, only the first argument that reads the message counts.
    """
    match node:
        case Call(name="sortBy", arguments=(Macro(arguments=(ListLiteral(items=(key, _)),)), _)):
            sides = [key]
        case Call(name=name, arguments=arguments):
            sides = [side for side in arguments if side.rules is not None]
            sides = (
                sides[:1]
                if name[0].isalpha()
                else [side.arguments[0] if is_text_cast(side) else side for side in sides]
            )
        case Select():
            sides = [node.operand]
        case _:
            return []
    sides = [item for side in sides for item in (side.items if isinstance(side, ListLiteral) else [side])]
    sides = [side for side in sides if isinstance(side, (Select, Index, Name))] or sides
    fields = dict.fromkeys(text[side.start : side.end].strip() for side in sides)
    return [field for field in fields if len(field) <= _MAX_FIELD_CHARS]


def lacks_field(hint: str) -> bool:
    """Whether a hint has a call such as `decimal(x)`, whose `x` stands for a field and is no variable of a loop."""
    return any(found["field"] for found in _STAND_IN.finditer(hint)) and not _LOOP.search(hint)


def with_fields(hint: str, fields: Sequence[str]) -> str:
    """Puts the first field in the place of `x` in the calls of a hint, and names the other fields behind it.

    In a loop such as `list.map(x, decimal(x))`, it takes the place of `list`.
    """
    if not fields:
        return hint
    first, *others = fields
    if not lacks_field(hint):
        return _LIST.sub(lambda _: first, hint)
    also = f", and the same for {', '.join(others)}" if others else ""
    return _STAND_IN.sub(lambda found: first if found["field"] else found[0], hint) + also


def with_single_quotes(text: str) -> str:
    """Respells the calls that a text advises with single quotes, which a TOML string in double quotes needs."""
    advice = _ADVICE.search(text)
    if advice is None:
        return text
    start = advice.start()
    return text[:start] + _CALL.sub(lambda call: call[0].replace('"', "'"), text[start:])
