"""Answers 400 to a writing request if a target has refused a value of its caller, and nothing of it is written."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from esb.engine.outbound import Outbound
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.plan_registry import PlanRegistry
from esb.engine.routing.reply_correlation import invalid_value_reply, is_failed_reply
from esb.engine.store.records import NewMessage
from esb.engine.store.staged.unfinished_work import read_refused_values
from esb.engine.store.store import Store
from esb.errors import MessageError, StoreError
from esb.message.caller_rules import name_invalid_input
from esb.plugin.targets import Reply

MAX_SEARCHED_BYTES: Final = 100_000
"""A larger body is not searched for the refused value, because that would hold up other requests."""


class InvalidWrites:
    """Finds the caller's value for which a writing request has failed. The message stays held."""

    def __init__(self, store: Store, outbound: Outbound, planners: PlanRegistry, services: BusServices) -> None:
        self._store = store
        self._outbound = outbound
        self._planners = planners
        self._services = services

    async def review(self, message: NewMessage, uid: str, reply: Reply) -> Reply:
        """Returns the reply for the caller of a message that is stored as `uid`: 400, or the given one."""
        if not is_failed_reply(reply) or "method" not in message.source:
            return reply
        with suppress(StoreError):
            sent = await self._store.read(read_refused_values, uid, tuple(self._planners.all()))
            refused = self._find_refused(sent)
            if not refused:
                return reply
            invalid = name_invalid_input(message.source, message.headers, refused, (), body=self._read_body(message))
            if invalid:
                return invalid_value_reply(uid, invalid)
        return reply

    def _find_refused(self, sent: Sequence[tuple[str, Sequence[str]]]) -> set[str]:
        """Returns the digests of the values that the targets of a request have refused.

        Returns none if another delivery may have written something.

        A caller corrects and repeats a request after a 400, which would double that write.
        """
        refused: set[str] = set()
        for target, digests in sent:
            lane = self._outbound.lanes.get(target)
            only_reads = lane is not None and "reads" in lane.spec.traits
            if not (digests or only_reads):
                return set()
            refused.update(digests)
        return refused

    def _read_body(self, message: NewMessage) -> Any:
        """Returns the body as the route reads it, or as JSON. Returns None if it is too large or unreadable."""
        planner = self._planners.current(message.route)
        data = message.body.data
        if planner is None or data is None or len(data) > MAX_SEARCHED_BYTES:
            return None
        codecs = [step.step.codec for step in planner.route.steps if step.kind == "read"]
        codec = codecs[0] if codecs else self._services.codec("json", {})
        try:
            return codec.decode(data).tree
        except MessageError:
            return None
