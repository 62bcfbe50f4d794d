"""Stores the messages of an inbox whose senders have their acknowledgement. None of them may be refused."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from esb.engine.bus import Bus
from esb.engine.store.records import Acceptance, NewMessage
from esb.errors import MessageError, Problem, Refusal, StoreError, describe
from esb.features.cluster.inbox.frames import InboxFrame
from esb.message.ids import uid_of_source_id
from esb.plugin.sources import Incoming


async def store_deposits(bus: Bus, frame: InboxFrame, messages: Sequence[Incoming]) -> None:
    """Stores messages of the frame's source in their order, also beyond a full backlog, and holds invalid ones. Raises
    a Refusal or a StoreError if they must come again."""
    if frame.route not in bus.config.routes:
        for message in messages:
            await bus.store.accept(await _without_route(bus, frame, message))
        return
    bus.pauses.refuse_after_restore(frame.route)
    accept = bus.inbound.acceptor_for_node(frame.route, frame.source, frame.reply)
    results = await accept.many([replace(item, can_reject=False, in_order=True, urgent=True) for item in messages])
    for at, result in enumerate(results):
        if isinstance(result, Refusal | StoreError):
            raise result
        if isinstance(result, Exception):  # a fault in a step must not block the inbox
            held = replace(messages[at], problem=Problem(MessageError.code, describe(result)))
            if messages[at].problem is not None:
                raise StoreError(describe(result)) from result
            await store_deposits(bus, frame, [held, *messages[at + 1 :]])
            return


async def _without_route(bus: Bus, frame: InboxFrame, message: Incoming) -> Acceptance:
    held = NewMessage(
        uid=uid_of_source_id(frame.route, message.source_id or ""),
        made="source",
        route=frame.route,
        accepted_at=bus.clock.now(),
        body=replace(await bus.store.bodies.write(message.body), media=message.media_type),
        headers={name.lower(): text for name, text in message.headers.items() if not name.lower().startswith("esb-")},
        source=message.about,
        caller=message.caller,
        state="quarantined",
        reason=f"there is no route {frame.route}: it was removed while the message waited for its home",
    )
    return Acceptance(message=held, source=frame.source, source_id=message.source_id, source_uid=held.uid)
