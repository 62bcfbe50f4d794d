"""The functions of expressions with a line of help each, from the tables of the manual."""

import re
from collections.abc import Sequence
from functools import cache
from typing import Final, TypedDict

from esb.config.tools.error_pages import MANUAL

_ROW: Final = re.compile(r"^\| `(.+?)` \|(?: `(.*?)`)? \|(.*)\|$", re.MULTILINE)
_CALL: Final = re.compile(r"((?:\b(?:math|base64|sets|optional|cel|strings|lists|regex)\.)?[A-Za-z]\w*)\(")
_CODE: Final = re.compile(r"`([^`]+)`")
_LINK: Final = re.compile(r"\[(.+?)\]\([^)]*\)")
_OF_MISSING_VALUES: Final = frozendict(
    default='default(item.discount, "0"): the first argument that has a value',
    optional="optional(body.note): leaves the field out if there is no value",
    has="has(body.note): whether the field is there",
    lookup='lookup("units", item.unit): the row of a [lookup.NAME]; a third argument stands in for a missing row',
)


class FunctionHelp(TypedDict):
    """The name of a function of expressions, with one line of help."""

    name: str
    help: str


@cache
def list_functions() -> Sequence[FunctionHelp]:
    """Returns a line of help for each function, from the manual's tables.

    A function is explained by the first row whose example begins with it, or else by the first row that names it.
    """
    rows = _ROW.findall((MANUAL / "reference" / "functions.md").read_text("utf-8"))
    helps = dict(_OF_MISSING_VALUES)
    for rank in range(3):
        for example, result, remark in rows:
            calls = _CALL.findall(example)
            names = (calls[:1], calls, _CALL.findall(" ".join(_CODE.findall(remark))))[rank]
            words = _LINK.sub(r"\1", remark).replace("`", "").strip()
            text = example + (f" → {result}" if result else "") + (f": {words}" if words else "")
            helps |= {name: text.replace("\\|", "|") for name in names if name not in helps}
    return [{"name": name, "help": text} for name, text in helps.items()]
