"""Stores messages that another node has already acknowledged to their senders, and queued at the broker for this node.

None of them may be refused.
"""

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from esb.engine.bus import Bus
from esb.engine.store.records import Acceptance, NewMessage
from esb.errors import MessageError, Problem, Refusal, StoreError, describe
from esb.features.cluster.inbox.frames import InboxFrame
from esb.features.cluster.store.deposits import save_tickets, without_variant
from esb.message.ids import uid_of_source_id
from esb.plugin.sources import Incoming


async def store_frames(bus: Bus, frames: Sequence[InboxFrame], messages: Sequence[Incoming]) -> None:
    """Stores the messages that other nodes have queued for this one, and then the receipts (tickets) that prove this to
    those nodes.

    Raises a Refusal or a StoreError if the frames must come again.
    """
    stored = await _store_messages(bus, frames[0], messages)
    tickets = [frame.ticket for frame in frames if frame.ticket is not None]
    promised = [uid for ticket in tickets for uid in ticket.uids]
    pairs = zip(promised, stored, strict=True) if len(promised) == len(stored) else ()
    aliases = {alias: uid for name, uid in pairs for alias in (name, without_variant(name)) if alias != uid}
    await bus.store.write(partial(save_tickets, tickets=tickets, aliases=aliases))


async def _store_messages(bus: Bus, frame: InboxFrame, messages: Sequence[Incoming]) -> list[str]:
    """Stores messages that another node has accepted and forwarded to this one, and returns their ids.

    They are stored for the frame's source in their order, also beyond a full backlog. Invalid ones are held.
    """
    uids = []
    if frame.route not in bus.config.routes:
        for message in messages:
            acceptance = await _without_route(bus, frame, message)
            await bus.store.accept(acceptance)
            uids.append(acceptance.message.uid)
        return uids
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
            return uids + await _store_messages(bus, frame, [held, *messages[at + 1 :]])
        uids.append(result.id)
    return uids


async def _without_route(bus: Bus, frame: InboxFrame, message: Incoming) -> Acceptance:
    """Builds a quarantined message for a forwarded one whose route was removed while it waited at the broker."""
    held = NewMessage(
        uid=uid_of_source_id(frame.route, message.id_seed or message.source_id or ""),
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
    source_uid = uid_of_source_id(frame.route, message.source_id or "")
    return Acceptance(message=held, source=frame.source, source_id=message.source_id, source_uid=source_uid)
