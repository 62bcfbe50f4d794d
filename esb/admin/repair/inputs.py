"""Makes the input of a message again from its origins, whose steps may have put a wrong value into it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from esb.admin.held.sent_requests import RequestComparison
from esb.admin.repair.families import Member
from esb.dry_run.replan import Replanner, ReplanResult
from esb.engine.routing.step_runner import PlanListener
from esb.engine.staged.resume import read_body
from esb.engine.store.records import NewMessage
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import NotReady
from esb.message.delivery_marks import VARIABLES_KEY

MAX_BODY_BYTES: Final = 100_000_000
WINDOW_ROWS: Final = 10_000
"""The rows that are kept from one reading of a split message."""
DELETED: Final = "its body is deleted"


class LeftOut(Exception):
    """A message cannot be compared. The text is the reason, and has no values."""


def check_plan(plan: ReplanResult) -> None:
    """Raises LeftOut unless the plan says where its message belongs."""
    if plan.state == "unknown":
        raise LeftOut("it would make another request now, and requests are not repeated")
    if plan.state in ("quarantined", "dead", "refused"):
        raise LeftOut("its route fails with the running configuration")


def has_same_input(stored: OpenMessage, new: NewMessage) -> bool:
    return (
        read_body(stored) == new.body.data
        and dict(stored.headers) == dict(new.headers)
        and stored.source.get(VARIABLES_KEY) == new.source.get(VARIABLES_KEY)
    )


def has_body(message: OpenMessage) -> bool:
    return message.body is not None or message.body_file is not None


class Inputs:
    """Plans with one configuration, and remembers the last origin of each depth: many parts have the same."""

    def __init__(self, replanner: Replanner) -> None:
        self.replanner = replanner
        self.requests = RequestComparison(replanner)
        self._handed: dict[int, tuple[str, OpenMessage | None]] = {}
        self._windows: dict[int, tuple[str, range, Mapping[int, NewMessage] | str]] = {}

    def plan(
        self,
        message: OpenMessage,
        listener: PlanListener | None = None,
        each: Callable[[ReplanResult], bool] | None = None,
    ) -> ReplanResult:
        """Raises LeftOut."""
        if not has_body(message):
            raise LeftOut(DELETED)
        if message.size > MAX_BODY_BYTES:
            raise LeftOut("its body is too large to compare")
        try:
            return self.replanner.plan(replace(message, body=read_body(message), body_file=None), listener, each)
        except KeyError:
            raise LeftOut("its route does not run here, or no longer splits or gathers") from None
        except NotReady:
            raise LeftOut("a lookup of its route is not loaded") from None

    def only_splits(self, route: str) -> bool:
        """Whether the route only reads a message before it splits it."""
        planner = self.replanner.planners.get(route)
        return planner is not None and planner.route.split_index in (0, 1)

    def make(self, message: OpenMessage, origins: Sequence[Member]) -> OpenMessage | None:
        """The message as its origins make it now; None if they do not make it. Raises LeftOut."""
        if not origins:
            return message
        origin = origins[-1]
        parent = self.make(origin.message, origins[:-1])
        if parent is None:
            return None
        is_unchanged = parent is origin.message
        if message.made == "source":
            return message if is_unchanged else _with_body(message, parent.body or b"")
        if message.made == "part":
            if is_unchanged and self.only_splits(parent.route):
                return message
            new = self._make_part(parent, message.part or 0, len(origins))
            return None if new is None else _with_input(message, new)
        uid, made = self._handed.get(len(origins), ("", None))
        if uid != message.uid:
            made = self._hand_over(parent, origin, message)
            self._handed[len(origins)] = (message.uid, made)
        return message if made == message else made

    def _hand_over(self, parent: OpenMessage, origin: Member, message: OpenMessage) -> OpenMessage | None:
        plan = self.plan(parent)
        check_plan(plan)
        stored = [child.message.uid for child in origin.children if child.message.route == message.route]
        planned = [item.record for item in plan.inner if item.route == message.route]
        new = dict(zip(stored, planned, strict=False)).get(message.uid)
        return None if new is None else _with_input(message, new)

    def _make_part(self, whole: OpenMessage, index: int, depth: int) -> NewMessage | None:
        uid, window, parts = self._windows.get(depth, ("", range(0), ""))
        if uid != whole.uid or index not in window:
            window = range(index - WINDOW_ROWS // 5, index + WINDOW_ROWS)  # the rows of parts are interleaved
            try:
                parts = self._split(whole, window)
            except LeftOut as reason:
                parts = str(reason)
            self._windows[depth] = (whole.uid, window, parts)
        if isinstance(parts, str):
            raise LeftOut(parts)
        return parts.get(index)

    def _split(self, whole: OpenMessage, window: range) -> dict[int, NewMessage]:
        parts: dict[int, NewMessage] = {}
        count = 0

        def keep(plan: ReplanResult) -> bool:
            nonlocal count
            count += 1
            if plan.record is not None and count in window:
                parts[count] = replace(plan.record, deliveries=(), made_messages=())
            return True

        plan = self.plan(whole, each=keep)
        check_plan(plan)
        if plan.state != "dropped" and count != whole.parts_done:
            raise LeftOut("its message has another number of rows now, so they cannot be matched")
        return parts


def _with_body(message: OpenMessage, body: bytes) -> OpenMessage:
    return replace(message, body=body, body_file=None, body_sha256=None, size=len(body))


def _with_input(message: OpenMessage, new: NewMessage) -> OpenMessage:
    if has_body(message) and has_same_input(message, new):
        return message
    changed = _with_body(message, new.body.data or b"")
    return replace(changed, headers=new.headers, source=new.source, media=new.body.media, trace=new.trace)
