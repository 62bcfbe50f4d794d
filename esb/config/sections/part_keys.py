"""`once`, `keys` and `order_by` for each part of a split. They stand beside the split; the keys of the route move there
when only a part can have their fields."""

import re
from collections.abc import Mapping, Sequence
from itertools import takewhile

from msgspec.structs import replace

from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.errors import MessageError
from esb.message.csv.joined_rows import MAX_PART_ROWS
from esb.plugin.option_types import Template

_PLACEHOLDER = re.compile(r"\{[^{}]*\}")
_BODY_FIELD = re.compile(r"""(?<![\w."'])body(?:\.(\w+)\b(?!\()|\[\s*["'](.*?)["'])""")
_HEAD_OR_FOOT = re.compile(r"\bsource\W+(head|foot)\b")
"""The fields of `source` that a read takes from the body."""
_STRING = re.compile(r"""(["']).*?\1""")
_BODY_VARIABLE = re.compile(r"(?<![\w.])(?:body\b|raw\b|xpath)")
_PART_VARIABLE = re.compile(r"""(?<![\w."'])(?:part|parent)[.\[]""")


def part_once(route: RouteSpec) -> Template | None:
    """Returns the template of the idempotency key for the parts of the route's split, or None."""
    split = find_split(route)
    return None if split is None else split.options.once


def part_keys(route: RouteSpec) -> Mapping[str, Template]:
    """Returns the templates of the business keys for the parts of the route's split, by name."""
    split = find_split(route)
    return {} if split is None else split.options.keys


def part_order(route: RouteSpec) -> Template | None:
    """Returns the template of the order key for the parts of the route's split, or None. A split from another author's
    plugin may lack the option.
    """
    split = find_split(route)
    key: Template | None = None if split is None else getattr(split.options, "order_by", None)
    return None if key == "none" else key


def part_size(route: RouteSpec) -> int:
    """Returns the maximum number of rows that the route's split puts into one message; 1 without a split."""
    split = find_split(route)
    return 1 if split is None else min(split.effect.rows, MAX_PART_ROWS)


def has_order(route: RouteSpec) -> bool:
    """Whether the route takes messages or parts of one key one after the other."""
    return route.order_by is not None or part_order(route) is not None


def keeps_all_parts(route: RouteSpec) -> bool:
    """Whether the parts of a route's split messages are stored even if they are delivered at once. Parts with keys
    always are.
    """
    split = find_split(route)
    if split is None or has_order(route):
        return True
    return split.options.keep == "all" or split.options.once is not None or bool(split.options.keys)


def find_split(route: RouteSpec) -> StepSpec | None:
    return next((step for step in route.do if step.effect.body == "parts"), None)


def steps_before_split(route: RouteSpec) -> list[StepSpec]:
    return list(takewhile(lambda step: step.effect.body != "parts", route.do))


def mentions_body(texts: Sequence[str]) -> bool:
    return any("body" in text or "raw" in text or "xpath" in text or _HEAD_OR_FOOT.search(text) for text in texts)


def condition_reads_body(condition: str | None) -> bool:
    """Whether the `if` of a split needs the whole body."""
    return bool(condition and (_BODY_VARIABLE.search(_STRING.sub("", condition)) or _HEAD_OR_FOOT.search(condition)))


def body_fields(code: str) -> set[str]:
    """The top fields of the body that an expression names."""
    return {dotted or quoted for dotted, quoted in _BODY_FIELD.findall(code)}


def reads_only_fields(code: str) -> bool:
    """Whether an expression reads a part of a split only by named fields (`body_fields`): neither the whole `body`, nor
    `parent`, `head` or `foot`.
    """
    return not re.search(r"""\b(parent|head|foot|body(?!\.\w+\b(?!\()|\[\s*["'][^"'\\]*["']\s*]))\b""", code)


def is_streamed(route: RouteSpec) -> bool:
    """Whether the route's split can stream the body instead of parsing it whole.

    It can if the steps before it only unwrap and read the body, without conditions, and neither the keys of the route
    nor the `if` of the split need the body.
    """
    split = find_split(route)
    keys = [route.once or "", route.order_by or "", *route.keys.values()]
    if split is None or mentions_body(keys) or condition_reads_body(split.condition):
        return False
    before = steps_before_split(route)
    if any(name in (split.condition or "") for step in before for name in step.added_fields):
        return False
    kinds = [step.effect.body for step in before if step.condition is None and not step.effect.needs_headers]
    return kinds == ["unwrapped"] * (len(before) - 1) + ["read"] and "record" not in before[-1].codec_traits


def move_keys_to_split(route: RouteSpec) -> RouteSpec:
    """Returns the route in which each `once`, `order_by` and business key that reads fields of a part is moved to its
    split.
    """
    split = find_split(route)
    if split is None:
        return route
    options = split.options
    fields = _fields_of_whole(steps_before_split(route), split.main_value)
    moved = {name: text for name, text in route.keys.items() if _reads_part(text, fields)}
    options = replace(options, keys={**moved, **options.keys})
    if route.once is not None and options.once is None and _reads_part(route.once, fields):
        options, route = replace(options, once=route.once), replace(route, once=None)
    may_move = route.order_by is not None and hasattr(options, "order_by") and options.order_by is None
    if may_move and _reads_part(route.order_by or "", fields):
        options, route = replace(options, order_by=route.order_by), replace(route, order_by=None)
    return replace(
        route,
        do=tuple(replace(split, options=options) if step is split else step for step in route.do),
        keys={name: text for name, text in route.keys.items() if name not in moved},
    )


def _fields_of_whole(before: Sequence[StepSpec], path: str) -> set[str] | None:
    """Returns the top fields that the message can have before it is split, judged by the earlier steps and the path of
    the split. Returns None when it can have any.
    """
    read = next((step for step in before if step.effect.body == "read"), None)
    if read is None:
        return set()
    if "rows" in read.codec_traits:
        return {"rows"}
    if any(not step.effect.is_leading for step in before):
        return None
    if "elements" in read.codec_traits:
        return set(path.split(".")[1:2]) or None
    return set() if path == "body" else None


def _reads_part(text: str, fields_of_whole: set[str] | None) -> bool:
    code = " ".join(_PLACEHOLDER.findall(text))
    fields = body_fields(code)
    if not fields:
        return _PART_VARIABLE.search(code) is not None and "body" not in code
    return fields_of_whole is not None and fields.isdisjoint(fields_of_whole)


def with_whole_read_cause(error: MessageError, cause: str) -> MessageError:
    """Returns a size-limit error (M215) with the reason why the split does not stream, since its user expects that it
    does. Other errors stay as they are.
    """
    if error.code != "M215":
        return error
    text = f"{error}. The split reads the message as a whole, because {cause}. Change that, or raise max_size"
    return MessageError(text, code=error.code, place=error.place)
