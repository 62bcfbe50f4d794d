"""Finds an `if` or a `carry` of a split that applies to more of the message than it seems to."""

import re

from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.sections.part_keys import body_fields, find_split, is_streamed, steps_before_split
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix


def check_split_reach(config: Config, route: RouteSpec, diagnostics: Diagnostics) -> None:
    """Warns of a split's `if` that seems meant for each part but sees the whole message, and of a `carry` that copies
    all parts into each part.
    """
    if (split := find_split(route)) is None:
        return
    prefix = message_prefix(split.place)
    path = "body.rows" if split.main_value == "rows" else split.main_value
    if _asks_for_column(route, split):
        message = f"{prefix}the if of a split sees the whole file, which has only body.rows"
        diagnostics.block(
            (*split.place, "if"),
            "W952",
            message,
            "to choose rows, put the condition in a case",
            waive_if="the message is meant to go on whole",
        )
    elif _asks_for_any_part(split, path) and not _expects_whole_messages(config, route):
        message = f"{prefix}a message with an empty list is not dropped, but continues whole"
        hint = "remove if to send nothing, or test has(part.index) after the split"
        diagnostics.block((*split.place, "if"), "W952", message, hint, waive_if="the message is meant to go on whole")
    if not is_streamed(route):
        return
    for name, text in split.options.carry.items():
        if path.startswith(f"{text.strip()}."):
            message = f"{prefix}carry copies {text.strip()} into each part, although it contains all the parts"
            hint = f"carry single fields, such as {text.strip()}.NAME"
            diagnostics.warn((*split.place, "carry", name), "W953", message, hint)


def _asks_for_column(route: RouteSpec, split: StepSpec) -> bool:
    has_only_rows = any("rows" in step.codec_traits for step in steps_before_split(route)[-1:])
    return has_only_rows and not body_fields(split.condition or "") <= {"rows"}


def _asks_for_any_part(split: StepSpec, path: str) -> bool:
    """Whether the `if` of a split tests that the list at `path` is not empty."""
    name = re.escape(path)
    size = rf"(?:(?:size|count|length)\({name}\)|{name}\.size\(\))"
    pattern = rf"(?<![\w.])(?:{size}(?:>0|!=0|>=1)|{name}!=\[\])(?![\d.])"
    return re.search(pattern, "".join((split.condition or "").split())) is not None


def _expects_whole_messages(config: Config, route: RouteSpec) -> bool:
    written = config.raw_values.get("route", {}).get(route.name)
    texts = [*(text for _, text in leaves([written])), *(step.condition for step in route.do)]
    return any("has(part." in str(text) for text in texts)
