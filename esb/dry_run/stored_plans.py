"""Reads the result that a message really had, as a plan that can be compared with a new plan of that message."""

import sqlite3
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import accumulate, zip_longest
from typing import Any, Final

from msgspec.structs import replace

from esb.dry_run.differences import FAILED_STATES
from esb.dry_run.replan import Replanner, ReplanResult, with_successors
from esb.dry_run.replayed_requests import SideOutput, reply_output
from esb.dry_run.successors import is_successor
from esb.engine.staged.chunk_limit import MAX_CHUNK_PARTS
from esb.engine.staged.resume import decisions_of, read_body
from esb.engine.staged.sequential_requests import UNDOES_HEADER
from esb.engine.store.journeys import DELIVERY_CAUSE, MESSAGE_CAUSE
from esb.engine.store.outbox.facts import is_file_line, is_request
from esb.engine.store.outbox.rows import ENDED_IN_PLANNING, read_params
from esb.engine.store.records import NewBody, NewDelivery
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.staged.final_answers import SENDER_STEP
from esb.engine.store.staged.open_messages import messages_with_answers, stored_messages
from esb.engine.store.staged.stages import OpenMessage
from esb.engine.store.staged.step_requests import read_sender_answer
from esb.message.csv.joined_rows import ANY_KEY, DeliveryRows
from esb.message.delivery_marks import LISTED_KEY, planned_values

_PREVIEW_HEADER: Final = "esb-pgp"
"""Marks a body that a preview has left as it is, because its encryption gives other bytes each time."""
_END = Columns(f"m.state, m.reason, {MESSAGE_CAUSE} AS cause, m.{ENDED_IN_PLANNING} AS is_held, m.edited")
_DELIVERY = Columns(f"""d.target, d.nr, d.state, d.order_key, d.params, d.body = m.body AS is_shared,
b.media, {body_table.content()},
(d.edited IS NOT NULL OR d.origin IS NOT NULL OR {DELIVERY_CAUSE} = 'replayed') AS is_changed""")
_DELIVERIES: Final = f"""SELECT {_DELIVERY} FROM delivery d JOIN message m ON m.id = d.message
LEFT JOIN body b ON b.id = d.body WHERE d.message = ? AND d.round = 0 ORDER BY d.id"""
_MADE: Final = f"""SELECT m.id FROM message m JOIN message p ON p.id = m.parent
WHERE p.id = :row AND m.made NOT IN ('source', 'replay') AND (m.made <> 'part' OR m.part <= :last)
AND (m.made <> 'call' OR m.state <> 'superseded' OR p.{ENDED_IN_PLANNING})
UNION ALL SELECT m.id FROM message p JOIN message m ON m.parent = p.id
WHERE p.parent = :row AND p.made = 'part' AND p.part <= :last AND m.made = 'gathered'"""
"""The messages that were made of one, without the failed calls from before its release. The parent of gathered parts
is the last of these parts."""

Pair = tuple[ReplanResult | None, ReplanResult | None]
"""The stored plan of a message and its new plan. None: that side does not make the message."""
Outputs = tuple[SideOutput, ...]


class StoredPlans:
    """Pairs the stored result of one message with its new plan. A result that the store does not show is removed from
    both sides, and `left_out` gets the reason. `plan` makes the new plan of a stored message."""

    def __init__(
        self, db: sqlite3.Connection, replanner: Replanner, plan: Callable[[OpenMessage], ReplanResult]
    ) -> None:
        self._db = db
        self._file = partial(body_table.file_of, db)
        self._planners = replanner.planners
        self._plan = plan
        self.left_out: list[str] = []

    def pair(self, row: OpenMessage) -> Pair:
        """Returns the stored result of a message and its new plan, or `(None, None)` if they cannot be compared.

        Raises the errors of `Replanner.plan`.
        """
        # A stored failure shows that the source could not refuse the message.
        end = self._read_end(row) if row.made == "source" else None
        cannot_refuse = end is not None and end.is_held
        new = self._plan(replace(row, made="replay") if cannot_refuse else row)
        return next(self._pair(row, [_comparable(new)]), (None, None))

    def _read_end(self, row: OpenMessage) -> Any:
        return _END.read(self._db.execute(f"SELECT {_END} FROM message m WHERE id = ?", (row.row,)).fetchone())

    def _pair(self, row: OpenMessage, plans: Sequence[ReplanResult | None]) -> Iterator[Pair]:
        """Pairs the stored result of a message with each of its new plans, or adds to `left_out` why it cannot.

        A part of many rows has a plan for each row. Any other message has one plan.
        """
        end = self._read_end(row)
        sent = [_DELIVERY.read(cells) for cells in self._db.execute(_DELIVERIES, (row.row,)).fetchall()]
        if why := _why_not_stored(row, end, sent):
            self.left_out.append(why)
            return
        for new, deliveries in zip(plans, self._read_deliveries(sent, plans), strict=True):
            old = ReplanResult(
                row.route,
                _planned_state(row, end, deliveries),
                end.reason,
                body=read_body(row) if row.made == "event" else b"",
                deliveries=tuple(deliveries),
                trace=row.trace,
                headers=row.headers,
            )
            why = "" if new is None else self._why_incomparable(old, new)
            if why:
                self.left_out.append(why)
            else:
                yield self._complete(row, sent, _comparable(old), new)

    def _read_deliveries(self, sent: Sequence[Any], plans: Sequence[ReplanResult | None]) -> list[list[NewDelivery]]:
        """The stored deliveries for each of the plans. A large body that passes unread is not read here either."""
        found: list[list[NewDelivery]] = [[] for _ in plans]
        for item in (item for item in sent if not is_request(item.nr)):
            is_unread = item.is_shared and plans[0] is not None and plans[0].unread is not None
            delivery = _delivery_of(item)
            data = b"" if is_unread else self._read_content(item)
            rows = DeliveryRows.of(delivery.values)
            bodies = [data] if rows is None or rows.layout is None else rows.layout.divide(data)
            for deliveries, body in zip(found, bodies, strict=False):
                deliveries.append(replace(delivery, body=NewBody(data=body)))
        return found

    def _read_content(self, item: Any) -> bytes:
        return item.data or b"" if item.file is None else self._file(item.file).read()

    def _why_incomparable(self, old: ReplanResult, new: ReplanResult) -> str:
        """Returns the reason why a stored result cannot be compared with a new plan, or "" if it can."""
        is_aggregated = new.group is not None or (new.state == "gathered" and old.deliveries)
        if is_aggregated and not (new.deliveries and old.deliveries):
            return "the result of a gather or resequence depends on other messages"
        is_plain_split = new.state == "split" and not self._rejoins(new)  # the error of a reader names no step
        lists = self._planners[new.route].route.list_targets.values() if is_plain_split else ()
        if any(not target.merges_rows for target in lists) and old.state in FAILED_STATES:
            return "its rows were held as one list"
        has_failed_in_step = old.decision.step or old.decision.errors or is_plain_split
        if old.state in FAILED_STATES and new.state not in FAILED_STATES and not has_failed_in_step:
            return "it was held because of another message"
        return ""

    def _rejoins(self, plan: ReplanResult) -> bool:
        return self._planners[plan.route].route.rejoin_index() is not None

    def _complete(self, row: OpenMessage, sent: Sequence[Any], old: ReplanResult, new: ReplanResult | None) -> Pair:
        """Adds to a message's stored result and to its new plan their requests, their reply and the messages that were
        made from them, so that the two can be compared.
        """
        inner = list(self._pair_inner(row, new))
        old_outputs, new_outputs = self._pair_outputs(row, sent, new)
        old = replace(old, inner=tuple(item for item, _ in inner if item), outputs=old_outputs)
        if new is None:
            return old, None
        new = replace(new, inner=tuple(item for _, item in inner if item), outputs=new_outputs, group=None)
        has_failed = old.state in FAILED_STATES
        fails = new.state in FAILED_STATES
        is_parked_alike = row.made == "call" or (old.state == "unmatched") == (new.state == "unmatched")
        ends_alike = is_parked_alike if fails else bool(old.deliveries) == bool(new.deliveries)
        if has_failed == fails and new.state != "unknown" and ends_alike:
            # Each version has its own words and codes for an end. The deliveries show whether it is another end.
            old = replace(old, state=new.state, reason=new.reason, trace=new.trace, refusal=new.refusal)
        return replace(old, deliveries=tuple(self._align_deliveries(old, new))), new

    def _align_deliveries(self, old: ReplanResult, new: ReplanResult) -> Iterator[NewDelivery]:
        """Yields the stored deliveries, made comparable with the new plan. They take its values where the store has
        another form: the order key, and content that is encrypted or signed anew each time.
        """
        planned = {(item.target, item.nr): item for item in new.deliveries}
        for item in old.deliveries:
            other = planned.get((item.target, item.nr), item)
            if _PREVIEW_HEADER in (other.headers or ()):
                self.left_out.append(f"the content for {item.target} is encrypted or signed anew each time")
                yield replace(other, body=other.body or NewBody(data=new.body))
            elif item.order_key and other.order_key and item.order_key in (ANY_KEY, *other.order_spellings):
                yield replace(item, order_key=other.order_key)
            else:
                yield item

    def _pair_inner(self, row: OpenMessage, new: ReplanResult | None) -> Iterator[Pair]:
        """Pairs the stored and the newly planned messages that were made from a message.

        Parts are paired by their number, and other messages by their route and their order.
        """
        planned, is_cut = (new.inner, new.cut) if new is not None else ((), False)
        parts = {item.decision.part[0]: item for item in planned if item.made == "part" and item.decision.part}
        last = len(parts) + (0 if is_cut else MAX_CHUNK_PARTS)
        numbers = [number for (number,) in self._db.execute(_MADE, {"row": row.row, "last": last}).fetchall()]
        made = stored_messages(self._db, numbers, self._file)[::-1] if numbers else []
        gaps = len(self.left_out)
        yield from self._pair_parts(row, [child for child in made if child.made == "part"], parts, last)
        # Only the gathered parts of this message are known without other messages, and only if all were compared.
        has_all_parts = new is not None and row.parts_done and not is_cut and len(self.left_out) == gaps
        ignored = ("part",) if has_all_parts and new is not None and self._rejoins(new) else ("part", "gathered")
        others = defaultdict[tuple[str, str], tuple[list[OpenMessage], list[ReplanResult]]](lambda: ([], []))
        for child in made:
            if child.made not in ignored and (child.made == "gathered" or not is_successor(child)):
                others[child.made, child.route][0].append(child)
        for item in (item for item in planned if item.made not in ignored):
            others[item.made, item.route][1].append(item)
        for stored, plan in (pair for sides in others.values() for pair in zip_longest(*sides)):
            yield from [(None, plan)] if stored is None else self._pair(stored, [self._at_stored_time(stored, plan)])

    def _pair_parts(
        self, whole: OpenMessage, stored: Sequence[OpenMessage], planned: dict[int, ReplanResult], last: int
    ) -> Iterator[Pair]:
        """Pairs the stored parts of a split message with the new plans of their rows, up to the row number `last`.

        Takes these plans out of `planned`.
        """
        seen: set[int] = set()
        for part in stored:
            if numbers := [number for number in _row_numbers(part) if number <= last and number not in seen]:
                seen.update(numbers)  # a row that a target has refused is stored a second time, behind its part
                yield from self._pair(part, [planned.pop(number, None) for number in numbers])
        for number, plan in planned.items():
            if number <= whole.parts_done:
                self.left_out.append('a row is not stored: it is pruned, or the split has keep = "undelivered"')
            else:
                yield None, plan

    def _at_stored_time(self, row: OpenMessage, new: ReplanResult | None) -> ReplanResult | None:
        """Plans an aggregated message again as of the time at which its parts were really gathered, since `now` in
        expressions shows that time.
        """
        if new is None or row.made != "gathered" or new.body != read_body(row):
            return new
        return _comparable(self._plan(messages_with_answers(self._db, [row.row], self._file)[0]))

    def _pair_outputs(self, row: OpenMessage, sent: Sequence[Any], new: ReplanResult | None) -> tuple[Outputs, Outputs]:
        """Returns the stored and the new outputs of a message that can be compared: its event, its requests and its
        reply.

        Two kinds of new requests are left out, because the store has no delivery for them: a request that was answered
        from a cache, and an undo request of a saga that has succeeded.
        """
        outputs = () if new is None else new.outputs
        if row.made == "event":
            event = NewDelivery(target=row.route, order_key=row.source.get("key"), headers=row.headers)
            return (SideOutput("event", event, b""),), outputs
        requests = [item for item in sent if is_request(item.nr)]
        old = [self._request_of(item) for item in requests if item.state != "superseded"]
        made = {(item.kind, item.delivery.target) for item in old}
        known = {name for step in row.answers.values() for name in step} | {item.target for item in requests}
        asked = (
            item
            for item in outputs
            if (item.kind, item.delivery.target) in made
            or (item.kind == "request" and item.delivery.target not in known)
        )
        old_reply, new_reply = self._pair_replies(row, new)
        with_headers = {item.delivery.target for item in old if item.delivery.headers is not None}
        return (*_distinct(old, with_headers), *old_reply), (*_distinct(asked, with_headers), *new_reply)

    def _request_of(self, item: Any) -> SideOutput:
        own = (delivery := _delivery_of(item)).headers
        request = replace(delivery, headers=own and {**own, UNDOES_HEADER: ""})
        return SideOutput("undo" if UNDOES_HEADER in (own or ()) else "request", request, self._read_content(item))

    def _pair_replies(self, row: OpenMessage, new: ReplanResult | None) -> tuple[Outputs, Outputs]:
        """Returns the stored and the new reply to the sender. The reply of a called route is left out, because it shows
        in the results of its caller.
        """
        plans = with_successors(new) if new is not None and row.made == "source" else ()
        given = [item for plan in plans for item in plan.outputs if item.reply and item.reply.to is None]
        stored = read_sender_answer(self._db, row.row) if given else None
        if stored is None:
            self.left_out += ["the reply to the sender is not stored"] if given else []
            return (), ()
        reply = next((item for item in given if item.body == stored.body), given[0])
        return (reply_output(reply.delivery.target, stored),), (reply,)


def _why_not_stored(row: OpenMessage, end: Any, sent: Sequence[Any]) -> str:
    """The reason why the store lacks the result of a message's steps; "" when it has the result."""
    if end is None or (row.body is None and row.body_file is None) or any(item.media is None for item in sent):
        return "a body is deleted"
    if row.stage:
        return "its processing is not finished"
    if end.cause == "duplicate":
        return "it was a duplicate"
    if any(LISTED_KEY in _delivery_of(item).values for item in sent):
        return "its rows were sent as one list"
    is_replaced = end.state == "superseded" and not sent and row.made != "call"
    is_edited = end.edited is not None or any(item.is_changed for item in sent)
    has_earlier_requests = min(row.answers, default=0) < SENDER_STEP
    if is_replaced or is_edited or has_earlier_requests or end.cause in ("discarded", "poison"):
        return "an operator or a later message has changed its result"
    return ""


def _planned_state(row: OpenMessage, end: Any, deliveries: Sequence[NewDelivery]) -> str:
    """Returns the state that a message had right after its planning.

    The stored state may differ: deliveries change it later, and so does a caller that takes over the failure.
    """
    if row.made == "call" and end.state == "superseded" and end.reason:
        return "quarantined"
    return str(end.state) if end.is_held or not deliveries else "open"


def _row_numbers(part: OpenMessage) -> Sequence[int]:
    """The positions of a part's rows in their message."""
    decisions = decisions_of(part)
    if decisions.rows is not None:
        return list(accumulate(decisions.rows.index_steps))
    return [decisions.part[0] if decisions.part else part.part or 0]


def _delivery_of(item: Any) -> NewDelivery:
    own = read_params(item.params)
    media = own.media or item.media
    key = None if is_file_line(item.order_key) else item.order_key
    return NewDelivery(
        target=item.target, nr=item.nr, order_key=key, values=own.values, headers=own.headers, media=media
    )


def _distinct(requests: Iterable[SideOutput], with_headers: Collection[str]) -> Iterable[SideOutput]:
    """Removes repeated requests, since the store has each repeat as a further request.

    A request keeps only its address and its body. It also keeps its headers if its target is in `with_headers`.
    """
    found = {}
    for item in requests:
        target = item.delivery.target
        values = planned_values(item.delivery.values)
        headers = item.delivery.headers if target in with_headers else None
        request = NewDelivery(target=target, values=values, headers=headers)
        found[item.kind, target, frozenset(values.items()), item.body] = replace(item, delivery=request)
    return found.values()


def _comparable(plan: ReplanResult) -> ReplanResult:
    """Returns a plan that can be compared with a stored result: without its keys and times, which the store does not
    keep as they were planned.
    """
    deliveries = [
        replace(
            item,
            values=planned_values(item.values),
            headers=dict(plan.headers if item.headers is None else item.headers),
            due=0.0,
            expires=None,
        )
        for item in plan.deliveries
    ]
    return replace(plan, deliveries=tuple(deliveries), inner=tuple(map(_comparable, plan.inner)), key=None, keys=())
