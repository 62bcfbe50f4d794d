"""Simulates the recorded target of a framed protocol on the loopback interface, using the source of the
same protocol."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any
from uuid import uuid4

import msgspec

from esb.clock import SystemClock, cancel_and_wait
from esb.config.model import Config
from esb.config.specs.components import ComponentSpec
from esb.config.specs.targets import TargetSpec
from esb.engine.routing.component_services import BusServices
from esb.network.options import PoolOptions, PortOptions
from esb.plugin.component import Component
from esb.plugin.registry import Registry
from esb.plugin.sources import Accepted, Incoming
from esb.plugin.targets import Reply
from esb.testing.recordings.folder import Recorded, Recording, media_type_of

_OF_ONE_SIDE = frozenset({*PoolOptions.__struct_fields__, *PortOptions.__struct_fields__})


def find_listener(spec: TargetSpec, registry: Registry) -> Component[Any] | None:
    """The source component for this target's protocol; None when there is none."""
    source = registry.get("source", spec.component.name)
    is_framed = source is not None and issubclass(source.options, PortOptions) and isinstance(spec.options, PoolOptions)
    return source if is_framed else None


class RecordedAnswers:
    """A stand-in for `accept` that stores nothing, and answers each message with a recorded response.

    `answer` finds the response for a body. `reply` is the option `reply` of a source that passes these responses on.
    """

    def __init__(self, recording: Recording, answer: Callable[[bytes], Recorded]) -> None:
        self.reply = "202 after stored"
        if any(item.answer and not item.rejected for item in recording.messages):
            self.reply = f"from:{recording.name}"
        elif any(item.rejected for item in recording.messages):
            self.reply = "200 after delivered"
        self._answer = answer

    async def __call__(self, message: Incoming, /) -> Accepted:
        assert isinstance(message.body, bytes)
        item = self._answer(message.body)
        if message.on_stored is not None:
            message.on_stored()
        status = 502 if item.rejected else item.status
        return Accepted(
            id=uuid4().hex, reply=Reply(status=status, body=item.answer, media_type=media_type_of(item.answer))
        )

    async def many(self, messages: Sequence[Incoming], /) -> Sequence[Accepted | Exception]:
        return [await self(message) for message in messages]


async def serve_framed(
    config: Config, registry: Registry, spec: TargetSpec, port: int, answers: RecordedAnswers, over: asyncio.Event
) -> None:
    """Listens with the framing of the target until `over` is set. Raises OSError."""
    component = find_listener(spec, registry)
    assert component is not None
    shared = set(component.options.__struct_fields__) - _OF_ONE_SIDE
    given = {name: value for name, value in msgspec.structs.asdict(spec.options).items() if name in shared}
    options = component.options(address=f"127.0.0.1:{port}", **given)
    async with BusServices(config, registry, SystemClock()) as services:
        context = services.context(ComponentSpec(component=component, options=options, place=spec.place), spec.name)
        async with component.open(options, msgspec.structs.replace(context, reply=answers.reply)) as source:
            tasks = [asyncio.ensure_future(source.run(answers)), asyncio.ensure_future(over.wait())]
            try:
                for ended in (await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))[0]:
                    ended.result()
            finally:
                await cancel_and_wait(*tasks)
