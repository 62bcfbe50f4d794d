"""Pairs the stored messages of a family with their new plans, and lists the deliveries of both sides.

The deliveries are compared across the whole family: a target that has got a message by one route must not get it again
by another.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.repair.families import MEMBER_ORIGINS, Family, Member, Sent, is_made_by_steps, part_of
from esb.admin.repair.inputs import DELETED, Inputs, LeftOut, check_plan, has_body, has_same_input
from esb.config.route_graph import RouteGraph
from esb.config.tools.affected_routes import targets_behind
from esb.dry_run.differences import FAILED_STATES
from esb.dry_run.replan import ReplanResult
from esb.dry_run.seen_messages import SeenMessages
from esb.dry_run.stale_inputs import may_get_other_reply
from esb.engine.staged.resume import decisions_of, read_body
from esb.engine.store.records import NewDelivery, NewMessage, has_unplanned
from esb.groups import group_by
from esb.message.caller_rules import CALLER_HEADER
from esb.message.delivery_marks import LISTED_KEY, PAIR_KEY, PROCESSED_KEY
from esb.message.topic_names import TOPIC_PREFIX

WHOLE_LIST: Final = "its rows go as one list: send the file again"
HELD: Final = "it is held, and needs a release: esb held"
_PARTLY: Final = "the steps that have made it of other messages cannot run again; only the later ones did"

Routes = tuple[str, ...]
"""The routes that a message has passed."""


class Stored(Struct, frozen=True):
    """A delivery with its rounds, the first one first."""

    member: Member
    routes: Routes
    rounds: Sequence[Sent]

    @property
    def last(self) -> Sent:
        return self.rounds[-1]

    @property
    def target(self) -> str:
        return self.last.delivery.target


class Start(Struct, frozen=True, eq=False):
    """A message that must be made, or released if it has no `record`, so that deliveries can be sent."""

    record: NewMessage | None
    reach: frozenset[str] = frozenset()
    """The targets that it can reach if the bus plans it. Then its deliveries cannot be chosen one by one."""

    @property
    def is_planned_later(self) -> bool:
        return self.record is None or bool(self.reach) or has_unplanned([self.record])


class Wanted(Struct, frozen=True, kw_only=True):
    """A planned delivery of the message `uid`. `member` is that message, or the one that makes it."""

    member: Member
    routes: Routes
    uid: str
    delivery: NewDelivery
    body: bytes
    is_copy: bool = False
    start: Start | None = None

    @property
    def target(self) -> str:
        return self.delivery.target


class Pairing:
    """Both sides of one message, or of one row of a part. Raises BodyDamaged and OSError."""

    def __init__(self, inputs: Inputs, family: Family, head: Member) -> None:
        self._inputs = inputs
        self._config = inputs.replanner.config
        self._family = family
        self.stored: list[Stored] = []
        self.wanted: list[Wanted] = []
        self.left_out: list[tuple[Member, Routes, str]] = []
        self.wrong_ways: list[tuple[Member, Routes]] = []
        """The messages that would not be made now, and whose effects are in other families."""
        self.seen = SeenMessages()
        self.is_planned = False
        routes = tuple(member.message.route for member in (*family.origins, head))
        try:
            self._pair_head(head, routes)
        except LeftOut as reason:
            self.left_out.append((head, routes, str(reason)))

    def reach_of(self, route: str) -> frozenset[str]:
        """The targets behind a route or a topic. A removed route may have had any."""
        if route.startswith(TOPIC_PREFIX):
            subscribers = RouteGraph(self._config.routes).subscribers(route.removeprefix(TOPIC_PREFIX))
            return frozenset(targets_behind(self._config, list(subscribers)))
        is_known = route in self._config.routes
        return frozenset(targets_behind(self._config, [route]) if is_known else self._config.targets)

    def _pair_head(self, head: Member, routes: Routes) -> None:
        if _is_replaced(head):
            return
        self._check_stored(head)
        if part_of(self._family.head):
            raise LeftOut("its part is no longer stored")
        if head.state == "split" and self._inputs.only_splits(head.message.route):
            return
        first = (*self._family.origins, head)[0]
        is_plain_part = first.message.made == "part" and self._inputs.only_splits(first.message.route)
        lacks_origin = is_made_by_steps(first.message) and not (first.is_edited or is_plain_part)
        if lacks_origin and any(PROCESSED_KEY in sent.delivery.values for sent in head.sent):
            raise LeftOut("the message of which it was made is no longer stored")
        if lacks_origin or first.message.made == "gathered":
            self.left_out.append((head, routes, _PARTLY))
        message = self._inputs.make(head.message, self._family.origins)
        if message is None:
            self.is_planned = True
            self._add_unplanned(head, routes)
            return
        plan = self._inputs.plan(message, self.seen)
        self.is_planned = plan.state != "unknown"
        self._pair(head, plan, routes, is_same_input=message is head.message)

    def _check_stored(self, member: Member) -> None:
        message = member.message
        if member.cause in ("erased", "discarded"):
            raise LeftOut(f"it was {member.cause}")
        if not has_body(message):
            raise LeftOut(DELETED)
        if message.stage:
            raise LeftOut("its processing is not finished")
        if CALLER_HEADER in message.headers or member.is_refused:
            raise LeftOut("its sender has had the response")
        planner = self._inputs.replanner.planners.get(message.route)
        has_list = member.state == "split" and planner is not None and planner.route.list_targets
        if has_list or any(LISTED_KEY in sent.delivery.values for sent in member.sent):
            raise LeftOut(WHOLE_LIST)

    def _pair(self, member: Member, plan: ReplanResult, routes: Routes, is_same_input: bool) -> None:
        has_effects = member.sent or any(child.message.made != "tap" for child in member.children)
        start = None
        if member.is_held or (member.state == "dropped" and not has_effects):
            if plan.state == "dropped" and not member.is_held:
                return
            _check_release(member, plan)
            if not is_same_input:  # a release would plan its old input
                _check_only_delivers(member, plan)
                self.wanted += _list_wanted(member, plan, routes, None)
                return
            start = Start(None)
            if not has_effects:
                self._add_started(member, plan, routes, start)
                return
        check_plan(plan)
        _check_shape(member, plan)
        spec = self._config.routes.get(plan.route)
        if spec and spec.called_routes and may_get_other_reply(self._inputs.replanner, member.message):
            self.left_out.append((member, routes, "a called route may give another reply now; its old one was used"))
        if member.message.made == "event" and plan.body != read_body(member.message):
            self.left_out.append((member, routes, "its event is not published twice: only local subscribers get it"))
        self._add_stored(member, routes)
        self.wanted += _list_wanted(member, plan, routes, start)
        self._pair_children(member, plan, routes, start)

    def _pair_children(self, member: Member, plan: ReplanResult, routes: Routes, release: Start | None) -> None:
        """Pairs by route and order, since an id may come from a key or from the number of a step."""
        stored = group_by(member.children, _kind_of_stored)
        planned = group_by(_list_children(plan), _kind_of_planned)
        for kind in {**stored, **planned}:
            for child, new in zip_longest(stored.get(kind, ()), planned.get(kind, ())):
                further = (*routes, new.route if child is None else child.message.route)
                try:
                    if child is None:
                        self._add_new(member, new, further, release)
                    elif new is None:
                        self._add_unplanned(child, further)
                    else:
                        self._pair_child(child, new, further)
                except LeftOut as reason:
                    self.left_out.append((child or member, further, str(reason)))

    def _pair_child(self, child: Member, plan: ReplanResult, routes: Routes) -> None:
        if _is_replaced(child):
            return
        self._check_stored(child)
        if child.is_edited:
            plan = self._inputs.plan(child.message, self.seen)
        is_same = child.is_edited or has_same_input(child.message, _record_of(plan))
        self._pair(child, plan, routes, is_same_input=is_same)

    def _add_new(self, parent: Member, plan: ReplanResult, routes: Routes, release: Start | None) -> None:
        record = _record_of(plan)
        if plan.state == "dropped" or (record.made == "tap" and not plan.deliveries):
            return
        if plan.state in FAILED_STATES:
            raise LeftOut("its route fails with the running configuration")
        if record.route in self._family.pruned_routes:
            raise LeftOut("it may have gone this way already: messages of that time are deleted there")
        if record.once is not None and parent.has_reason and release is None:
            raise LeftOut("the next route may have refused it as a duplicate")
        is_open = has_unplanned([_without_turns(record)]) or any(_is_event(item) for item in plan.with_inner())
        start = Start(record, self.reach_of(record.route)) if is_open else Start(_without_turns(record))
        self._add_started(parent, plan, routes, release or start)

    def _add_started(self, member: Member, plan: ReplanResult, routes: Routes, start: Start) -> None:
        for item in plan.with_inner():
            further = (*routes, item.route)
            if not (item.tapped and start.record is None):
                self.wanted += _list_wanted(member, item, further, start)
            if item.state == "unknown" or _is_event(item):
                way = NewDelivery(target=item.route if _is_event(item) else f"route:{item.route}")
                self.wanted.append(Wanted(member=member, routes=further, uid="", delivery=way, body=b"", start=start))

    def _add_unplanned(self, member: Member, routes: Routes) -> None:
        if member.message.made == "tap":  # a plan lacks the copies that are made between two requests
            return
        self._add_stored(member, routes)
        has_gone_on = member.state in ("split", "gathered") or member.message.made == "event"
        if has_gone_on or member.message.stage or member.is_held or self.list_writes(member):
            self.wrong_ways.append((member, routes))
        for child in member.children:
            self._add_unplanned(child, (*routes, child.message.route))

    def list_writes(self, member: Member) -> frozenset[str]:
        """The targets at which the requests of a message may have changed something."""
        return member.asked - {name for name, target in self._config.targets.items() if target.only_reads}

    def _add_stored(self, member: Member, routes: Routes) -> None:
        rounds = group_by(member.sent, lambda sent: (sent.delivery.target, sent.delivery.nr))
        self.stored += [Stored(member, routes, group) for group in rounds.values()]


def _is_replaced(member: Member) -> bool:
    """Whether another message stands for this one."""
    return member.cause in ("duplicate", "corrected") or (member.state == "superseded" and not member.sent)


def _check_release(member: Member, plan: ReplanResult) -> None:
    """Raises LeftOut unless only the old configuration has stopped the message."""
    decisions = decisions_of(member.message)
    is_by_steps = member.state in ("dropped", "unmatched") or decisions.step or decisions.errors or member.cause
    if member.cause not in ("", "no-case") or not is_by_steps or member.message.parts_done:
        raise LeftOut(HELD if member.is_held else "it was ended because of another message")
    if member.is_held and plan.state in (*FAILED_STATES, "dropped", "split"):
        raise LeftOut(HELD)
    if plan.state == "unmatched":
        raise LeftOut("no case takes it now")
    if plan.state != "unknown" or member.asked or member.is_held:
        check_plan(plan)


def _check_only_delivers(member: Member, plan: ReplanResult) -> None:
    """Raises LeftOut unless a dropped message lacks nothing but deliveries."""
    is_plain = plan.state == "open" and plan.deliveries and not plan.inner
    if member.is_held or not is_plain or _record_of(plan).once is not None:
        raise LeftOut("it was stopped, and earlier steps give it other values now: send it again")


def _check_shape(member: Member, plan: ReplanResult) -> None:
    """Raises LeftOut if only one side has its deliveries in other messages."""
    staged = ("split", "gathered")
    is_undecided = plan.state == "open" and not plan.deliveries and not plan.tapped
    if is_undecided or (member.state != plan.state and (member.state in staged or plan.state in staged)):
        raise LeftOut("it is split, gathered or sorted in another way now")


def _record_of(plan: ReplanResult) -> NewMessage:
    assert plan.record is not None
    return plan.record


def _is_event(plan: ReplanResult) -> bool:
    return _record_of(plan).made == "event"


def _without_turns(record: NewMessage) -> NewMessage:
    """A message that waits for its turn would be planned anew, also for the targets that have it."""
    return replace(record, turn=None, made_messages=list(map(_without_turns, record.made_messages)))


def _list_children(plan: ReplanResult) -> Iterator[ReplanResult]:
    """Adds the copies before a staged step, and leaves out those that only serve a comparison of targets."""
    known = {item.uid for item in plan.inner}
    early = [new for new in _record_of(plan).made_messages if new.made == "tap" and new.uid not in known]
    for item in (*map(_plan_of_copy, early), *plan.inner):
        is_shadow = item.tapped and any(PAIR_KEY in delivery.values for delivery in item.deliveries)
        if _record_of(item).made in MEMBER_ORIGINS and not is_shadow:
            yield item


def _plan_of_copy(new: NewMessage) -> ReplanResult:
    body = new.body.data or b""
    return ReplanResult(
        new.route, new.state, body=body, deliveries=tuple(new.deliveries), uid=new.uid, tapped=True, record=new
    )


def _kind_of_stored(member: Member) -> tuple[str, str]:
    is_copy = member.message.made == "tap" and member.sent
    return member.message.made, member.sent[0].delivery.target if is_copy else member.message.route


def _kind_of_planned(plan: ReplanResult) -> tuple[str, str]:
    return _record_of(plan).made, plan.deliveries[0].target if plan.tapped and plan.deliveries else plan.route


def _list_wanted(member: Member, plan: ReplanResult, routes: Routes, start: Start | None) -> Iterator[Wanted]:
    """A new delivery takes no turn in its route, so it keeps that order in a line of its target."""
    record = _record_of(plan)
    for item in plan.deliveries:
        order_key = item.order_key or (record.turn.key if record.turn else None)
        delivery = replace(item, headers=record.headers if item.headers is None else item.headers, order_key=order_key)
        body = plan.content(item)
        yield Wanted(
            member=member, routes=routes, uid=plan.uid, delivery=delivery, body=body, is_copy=plan.tapped, start=start
        )
