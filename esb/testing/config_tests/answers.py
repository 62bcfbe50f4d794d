"""Turns the `answers` of a `[[test]]` into the script of a double."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from msgspec.structs import replace

from esb.engine.routing.component_services import BusServices
from esb.plugin.targets import Reply
from esb.testing.harness import Answer

_NOT_FOUND: Final = (HTTPStatus.NOT_FOUND, HTTPStatus.GONE)
"""In a test these mean "not found" for every kind of target."""


def script_of(services: BusServices, target: str, answers: Sequence[Any], *, is_literal: bool) -> Iterator[Answer]:
    """Converts the `answers` of a test into the script of a target's double.

    An answer that is a table is read as the real target would read that response. With `is_literal`, a table without an
    error status is a success in JSON.
    """
    for answer in answers:
        if isinstance(answer, str):
            yield answer
            continue
        reply = Reply(status=answer.get("status", 200), body=str(answer.get("text", "")).encode())
        yield reply if is_literal and not _is_error(reply) else _read_by_target(services, target, reply)


def _is_error(reply: Reply) -> bool:
    return reply.status >= HTTPStatus.BAD_REQUEST and reply.status not in _NOT_FOUND


def _read_by_target(services: BusServices, target: str, reply: Reply) -> Answer:
    """Returns a scripted answer that has the effect which this response would have at the real target."""
    if reply.body.lstrip().startswith(b"<"):
        reply = replace(reply, media_type="application/xml")
    spec = services.config.targets[target]
    if spec.component.reads_response is None or reply.status in _NOT_FOUND:
        return str(reply.status) if _is_error(reply) else reply
    return partial(spec.component.reads_response(spec.options, services.context(spec, f"target.{target}")), reply)
