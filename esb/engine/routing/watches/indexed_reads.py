"""Finds the responses that a route reads only by fixed indexes, as in `results[0].rate`. They need no further page.

The texts of the route are searched, since a path may also be in a plain option. Any other mention of the response
ends at a list or a map, and so counts as a use of the whole.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from esb.config.lint.fields.variables import VariableUse
from esb.config.sections.option_values import leaves
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.ways import links_of_step
from esb.message.message import Message

Path = tuple[str | int, ...]
"""The names and indexes that lead to a value, beginning with `body` or `local`."""

_KEY: Final = re.compile(r"""\.\??(\w++)(?!\s*\()|\[\??(?:(\d+)|["']([^"'\\]+)["'])\]""")
_PATH: Final = re.compile(rf"(?<!\w)(?<!\w\.)(body|local)\b(?:{_KEY.pattern})*")
_SIZE: Final = rf"\bsize\({_PATH.pattern}\)|{_PATH.pattern}\.size\(\)"
_GUARD: Final = re.compile(rf"(?:^|(?<=[({{&|]))\s*(?:{_SIZE})\s*(?:>|==|!=)\s*0(?=\s*(?:$|[)}}&|?]))")
"""Asks only whether a list is empty."""


def find_reads(
    route: RouteSpec, index: int, readings: Sequence[VariableUse], templates: Iterable[str]
) -> tuple[Path, ...]:
    """Finds the paths by which the route reads the response of the step with this index.

    There are none if the route may pass the response on. `templates` are the expressions in the files of its steps."""
    step = route.do[index]
    into = next(_paths(str(getattr(step.options, "into", ""))), None)
    if into is None or any(to.response for to in route.recipients):
        return ()
    if into[0] == "body":
        readings = _until_removed(route, index, into, readings)
    if not readings:
        return ()
    texts = [*templates, *(text for reading in readings for text in _texts(reading.subject))]
    paths = [path for text in texts for path in _paths(text) if path[: len(into)] == into[: len(path)]]
    has_index = any(isinstance(key, int) for path in paths for key in path[len(into) :])
    return tuple(paths) if has_index else ()


def _until_removed(route: RouteSpec, index: int, into: Path, readings: Sequence[VariableUse]) -> Sequence[VariableUse]:
    """Returns the expressions and steps that can read the response of the step at `index` in the body, up to the step
    that removes it from there. There are none if the body may leave the route before.
    """
    if not route.do[index].effect.responses:  # a loop reads its response itself
        return ()
    subjects = [reading.subject for reading in readings]
    for end, step in enumerate(route.do[index + 1 :], index + 2):
        effect = step.effect
        if effect.body not in ("same", "mapped") or any(links_of_step(step)) or effect.replies_to:
            break
        is_removed = effect.body == "mapped" or ".".join(map(str, into)) in (*effect.removes, *effect.sets)
        if is_removed and step.condition is None and step in subjects:
            first = subjects.index(route.do[index + 1])
            if route.do[index + 1].condition is not None:
                first -= 1  # an `if` comes before its step
            last = subjects.index(route.do[end]) if route.do[end:] else None
            return readings[first:last]
    return ()


def _texts(subject: str | StepSpec) -> list[str]:
    """Returns the texts of an expression or of a step's options that may read a field. Inner steps are subjects of
    their own.
    """
    if isinstance(subject, str):
        return [subject]
    written = (getattr(subject.options, "into", ""), *subject.effect.removes)
    values = () if subject.inner else leaves(subject.options)
    return [value for _, value in values if isinstance(value, str) and not any(value is text for text in written)]


def _paths(text: str) -> Iterator[Path]:
    """Yields the paths below `body` and `local` in a text, except in tests for an empty list."""
    for match in _PATH.finditer(_GUARD.sub("", text)):
        keys = [int(digits) if digits else name or quoted for name, digits, quoted in _KEY.findall(match[0])]
        yield (match[1], *keys)


def is_on_first_page(path: Path, message: Message) -> bool:
    """Whether an expression's path can be read from the first page of a paged response, so that no other is needed.

    That is so if the path leads into an item that the message has, or to a single value beside the list.
    """
    value: Any = {"body": message.body, "local": message.local}
    for key in path:
        if isinstance(key, int):
            return isinstance(value, list) and key < len(value)
        if not isinstance(value, dict) or key not in value:
            return False
        value = value[key]
    return not isinstance(value, (list, dict))
