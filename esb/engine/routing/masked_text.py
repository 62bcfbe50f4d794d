"""Hides the hidden values of a message in the texts about it: log lines, reasons and errors."""

from collections.abc import Mapping
from itertools import takewhile
from typing import Any

from esb.config.specs.routes import RouteSpec
from esb.engine.routing.compiled_route import CompiledRoute
from esb.expressions import ExpressionProgram, TemplateProgram
from esb.message.masking import Mask, searchable_text
from esb.message.message import Message

_MAX_LOGGED_BYTES = 64_000


class MaskedError(Exception):
    """Stands in for an exception in the log, with the hidden values removed from its text."""


def mask_for(route: CompiledRoute, *messages: Message | None) -> Mask:
    """Builds the mask for log lines and reasons about these messages. The messages are searched for hidden values only
    if the route hides fields.
    """
    mask = route.mask.with_secrets(route.secrets)
    if not mask.has_fields:
        return mask
    return with_message(mask, *(message for message in messages if message is not None))


def with_message(mask: Mask, *messages: Message) -> Mask:
    """Returns a mask that also knows the hidden values of these messages.

    It takes them from the tree that was read, and so finds them in any format. The bytes are searched only where
    nothing was read."""
    contents: dict[int, Any] = {}
    for message in messages:
        received = message.raw if message.origin is None else message.origin.tree
        changed = [body for body in (message.body, message.tree) if body is not received and body is not message.raw]
        for content in (received, *changed, message.local, message.headers, message.parent):
            contents[id(content)] = content
        mask = mask.with_values_of(source=message.source)
    return mask.with_values_of(*contents.values())


def may_have_renamed_values(made: str, route: RouteSpec | None) -> bool:
    """Whether steps may have moved hidden values into fields of other names in the stored body of a message. Then only
    the root message shows by its field names which values are hidden.
    """
    if made != "part" or route is None:
        return made != "source"
    before_split = takewhile(lambda effect: effect.body != "parts", (step.effect for step in route.do))
    keeps_names = all(effect.is_leading or (effect.body == "same" and not effect.sets) for effect in before_split)
    return route.from_route or not keeps_names


def masked_error(error: BaseException, mask: Mask) -> BaseException:
    """Returns an exception whose traceback is safe to log. That is `error` itself, or a MaskedError if its text or that
    of a cause has a hidden value.
    """
    chain: list[BaseException] = []
    cause: BaseException | None = error
    while cause is not None and cause not in chain:
        chain.append(cause)
        cause = cause.__cause__ or cause.__context__
    text = "; caused by ".join(f"{type(item).__name__}: {item}" for item in chain)
    masked = mask.values(text)
    return error if masked == text else MaskedError(masked).with_traceback(error.__traceback__)


def fill_masked(template: TemplateProgram, scope: Mapping[str, Any], message: Message, mask: Mask) -> str:
    """Fills a template without hidden values, also those that a step has copied into another field."""
    mask = with_message(mask, message)
    match template.segments:
        case (ExpressionProgram() as only,):
            return _hide(only, template.fill(scope), mask)
    return "".join(
        part if isinstance(part, str) else _hide(part, part.text_value(scope, None), mask) for part in template.segments
    )


def _hide(placeholder: ExpressionProgram, value: Any, mask: Mask) -> str:
    """The text of a placeholder's value, as a log may show it."""
    field = mask.hidden_field_in(placeholder.text)
    if field is not None:
        return mask.alias(field, value)
    if isinstance(value, bytes):
        return mask.body(searchable_text(value[:_MAX_LOGGED_BYTES]))
    return mask.values(str(mask.tree(value)))
