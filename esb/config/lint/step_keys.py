"""Finds the keys that have no effect at a step that runs from the store."""

from collections.abc import Iterator

from esb.config.sections.part_keys import find_split, is_streamed, keeps_all_parts, steps_before_split
from esb.config.sections.stateful import can_refuse_late, first_stored_step, joins_parts
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix


def check_step_keys(route: RouteSpec, diagnostics: Diagnostics) -> None:
    """Warns of a `bad` or `keep` that has no effect at a step which runs from the store, and of a step that joins parts
    but also gets whole messages.
    """
    for step, key, reason, hint in _idle_keys(route):
        diagnostics.warn((*step.place, key), "W309", f"{message_prefix(step.place)}{key} has no effect: {reason}", hint)
    split = find_split(route)
    if split is not None and split.condition is not None:
        for step in (step for step in route.do if joins_parts(step) and step.condition is None):
            message = (
                f"{message_prefix(step.place)}a message that skips the split is quarantined here, "
                "because this step joins only parts"
            )
            diagnostics.block(
                step.place,
                "W952",
                message,
                "add if = 'has(part.index)'",
                waive_if="the message is meant to go on whole",
            )


def _idle_keys(route: RouteSpec) -> Iterator[tuple[StepSpec, str, str, str]]:
    """Finds the `bad` and `keep` settings that have no effect at their step. Yields the step, the key, the reason and
    the advice.
    """
    split = find_split(route)
    first = first_stored_step(route)
    step = None if first is None or can_refuse_late(route) else route.do[first]
    if step is not None and step is not split and step.bad and step.bad.kind == "reply":
        yield step, "bad", "the message is stored before this step, and is quarantined", "remove bad"
    if split is None:
        return
    if split.options.keep != "all" and keeps_all_parts(route):
        yield split, "keep", "parts with keys are always stored", "remove keep, or keys and once"
    reading_steps = [*steps_before_split(route), split] if is_streamed(route) else [split]
    for step in reading_steps:
        if step.bad is not None and step.bad.kind != "quarantine":
            yield step, "bad", "a split quarantines the parts and messages that it cannot read", "remove bad"
