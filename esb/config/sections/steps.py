"""`do`: the steps with their conditions. `use` is replaced by the steps that it names."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from esb.config.sections import short_forms as forms
from esb.config.sections.maps import read_request_map
from esb.config.sections.option_values import leaves
from esb.config.sections.parse_context import ParseContext
from esb.config.sections.section_reader import SectionReader
from esb.config.specs.components import ComponentSpec, OutcomeSpec, Place, StepSpec
from esb.config.toml import keys
from esb.config.toml.diagnostics import message_prefix, suggest_word
from esb.plugin.option_types import RequestMap
from esb.plugin.remote_steps import Promise, requested_route


class UseContext(NamedTuple):
    """Settings for the steps of a `use`: its condition, `bad` and `note`, the names that led here, and the route
    or target (`owner`) in whose `do` it began."""

    owner: Place = ()
    used_names: tuple[str, ...] = ()
    condition: str | None = None
    bad: OutcomeSpec | None = None
    note: str = ""


def read_steps(
    context: ParseContext, value: Any, place: Place, outer: UseContext = UseContext()
) -> tuple[StepSpec, ...]:
    """The steps of one `do`, in order."""
    outer = outer if outer.owner else outer._replace(owner=place[:2])
    if not isinstance(value, list):
        context.incomplete.add(outer.owner)
        context.report_invalid(place, "do must be a list", "write do = [{ ... }, { ... }]")
        return ()
    result: list[StepSpec] = []
    for index, item in enumerate(value):
        here: Place = (*place, index)
        if isinstance(item, Mapping):
            result += (
                _expand_use(context, item, here, outer)
                if keys.USE_STEP in item
                else _read_step(context, item, here, outer)
            )
        else:
            hint = (
                f'write {{ read = "{item}" }}'
                if item in context.components.known_names("codec")
                else 'write { read = "json" }'
            )
            context.incomplete.add(outer.owner)
            context.report_invalid(here, "a step must be { ... }", hint)
    return tuple(result)


def _expand_use(
    context: ParseContext, value: Mapping[str, Any], place: Place, outer: UseContext
) -> tuple[StepSpec, ...]:
    """The steps of `[steps.NAME]`, each with the condition, `bad` and `note` of the `use`."""
    keys.check_keys(
        context.diagnostics, place, value, sorted({*keys.STEP, keys.USE_STEP}), suggest_word, message_prefix(place)
    )
    name = str(value[keys.USE_STEP])
    known = context.names.steps
    if not context.diagnostics.check_defined(name, known, (*place, keys.USE_STEP), "steps", "E210"):
        context.incomplete.add(outer.owner)
        return ()
    if name in outer.used_names:
        message = f'steps "{name}" use themselves: {" -> ".join((*outer.used_names, name))}'
        context.diagnostics.add((*place, keys.USE_STEP), "E211", message, "remove one of them")
        return ()
    inner = _read_common_keys(context, value, place, outer)._replace(used_names=(*outer.used_names, name))
    content = known[name] if isinstance(known[name], Mapping) else {}
    return read_steps(context, content.get("do", []), ("steps", name, "do"), inner)


def _read_common_keys(context: ParseContext, value: Mapping[str, Any], place: Place, outer: UseContext) -> UseContext:
    """Reads `if`, `bad` and `note` of a step, and combines them with those of the enclosing `use`."""
    section = SectionReader(value, place, context.diagnostics)
    condition = context.add_expression(section.text("if", None), (*place, "if"))
    both = [part for part in (outer.condition, condition) if part is not None]
    bad = context.read_outcome(value, "bad", place, forms.BAD_OUTCOMES) or outer.bad
    return UseContext(
        outer.owner,
        outer.used_names,
        both[0] if len(both) == 1 else " && ".join(f"({part})" for part in both) or None,
        bad,
        section.text("note") or outer.note,
    )


def _is_recipient(context: ParseContext, name: str) -> bool:
    """Whether a target or route of this name can receive a request. A lookup cannot."""
    route = requested_route(name)
    if route is not None:
        return route in context.names.routes
    return name in context.names.targets and name not in context.names.lookups


def _read_promises(context: ParseContext, step: ComponentSpec) -> dict[str, Promise]:
    """Returns what a step promises about its requests, such as `only_reads`, by target. A promise about a route or a
    lookup gets a warning: the requests of a called route have their own.
    """
    declared = {} if step.component.promises is None else step.component.promises(step.options)
    promises: dict[str, Promise] = {}
    for name, promise in declared.items():
        if promise and (requested_route(name) is not None or name in context.names.lookups):
            message = f"{message_prefix(step.place)}{promise} has no effect on {name}, which is no target"
            hint = "leave it out. In a route, write it at the steps that send the requests"
            context.diagnostics.warn((*step.place, promise), "W309", message, hint, key=True)
        elif promise:
            promises[name] = promise
    return promises


def _read_step(context: ParseContext, value: Mapping[str, Any], place: Place, outer: UseContext) -> list[StepSpec]:
    """Reads one step. Returns [] when it is invalid, and marks its route or target as incomplete."""
    common = _read_common_keys(context, value, place, outer)
    found = context.components.read("step", value, place)
    if found is None:
        context.incomplete.add(outer.owner)
        context.mark_unavailable(outer.owner, place)
        return []
    asks = () if found.component.asks is None else found.component.asks(found.options)
    lists = () if found.component.inner is None else found.component.inner(found.options)
    within = UseContext(outer.owner, outer.used_names)
    spec = StepSpec(
        component=found.component,
        options=found.options,
        place=place,
        folder=context.folder_of(place),
        condition=common.condition,
        bad=common.bad,
        note=common.note,
        callees=tuple(name for name in asks if _is_recipient(context, name)),
        codec_traits=found.codec_traits,
        added_fields=context.components.added_fields(found) | found.codec_fields,
        promises=_read_promises(context, found),
        request_maps=tuple(
            read_request_map(context, text, found.option_place(path))
            for path, text in leaves(found.options)
            if isinstance(text, RequestMap)
        ),
        inner=tuple(read_steps(context, list(item.steps), (*place, *item.path), within) for item in lists),
    )
    return [spec]
