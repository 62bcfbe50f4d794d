"""Refuses a step that wraps a body whose control numbers are still to be inserted: the partner would get the mark."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from esb.engine.routing.compiled_route import STAGED_KINDS, CompiledStep
from esb.errors import MessageError
from esb.message.message import Message
from esb.plugin.numbering import Numbering


def refuse_hidden_places(step: CompiledStep, before: Message, result: Any, numberings: Mapping[str, Numbering]) -> None:
    """Raises MessageError when the bytes before the step lack numbers, and no delivery could insert them after it. The
    expressions of a step see the tree of a written body, and so cannot wrap its bytes."""
    sees_bytes = before.tree is None or step.foreign or step.kind == "read" or step.members.stores_bodies
    if not sees_bytes or step.inner or step.kind in STAGED_KINDS or type(result) not in (list, tuple):
        return
    numbering = numberings[before.media_type]
    hidden = [after for after in result if type(after) is Message and not _keeps_places(before, after, numbering)]
    if hidden and numbering.is_lacking(before.body):
        hint = "get a number with enrich from a counter, and write it as the reference; acknowledge has counter = false"
        text = f"{step.name}: the body has no control numbers yet, and this step hides their places; {hint}"
        raise MessageError(text, code="M800", place=step.name)


def _keeps_places(before: Message, after: Message, numbering: Numbering) -> bool:
    if after.aside is not None:
        return True
    if type(after.body) is not bytes:
        return after.codec is not None and after.codec.media_type == numbering.media_type
    return after.media_type == before.media_type and (after.body is before.body or _has_places(after.body, numbering))


def _has_places(body: bytes, numbering: Numbering) -> bool:
    """Also true for an interchange in which the step has written numbers itself."""
    try:
        return numbering.is_lacking(body) or bool(numbering.awaited(body))
    except MessageError:
        return False
