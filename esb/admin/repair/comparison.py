"""Decides for each delivery of a message whether it is different, missing or at a wrong target."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.repair.families import Family, Member, Sent
from esb.admin.repair.inputs import DELETED, Inputs
from esb.admin.repair.kinds import Kind
from esb.admin.repair.pairing import HELD, WHOLE_LIST, Pairing, Routes, Stored, Wanted
from esb.admin.store.dead_letter_queries import Selection
from esb.config.model import Config
from esb.dry_run.request_changes import RequestChange
from esb.engine.store.records import NewDelivery, StoredDelivery
from esb.message.delivery_marks import PROCESSED_KEY, planned_values
from esb.message.diff import changed_values
from esb.message.message import HOPS_HEADER
from esb.message.topic_names import TOPIC_PREFIX
from esb.plugin.component import ListKey


class Difference(Struct, frozen=True, kw_only=True):
    """One finding, with the delivery that is stored and the one that is `wanted`."""

    kind: Kind
    member: Member
    routes: Routes
    target: str = ""
    sent: Sent | None = None
    wanted: Wanted | None = None
    note: str = ""
    count: int = 1
    is_overtaken: bool = False
    """It is sent after a later message of its key."""

    @property
    def is_sent(self) -> bool:
        return self.kind in ("different", "missing")

    def left_out(self, reason: str) -> Difference:
        """The finding with this obstacle, if there is one."""
        return replace(self, kind="left_out", note=reason) if reason else self


class Rules(Struct, frozen=True, kw_only=True):
    """The settings of one search. With `before` it finds only the effects of the change since that configuration."""

    inputs: Inputs
    before: Inputs | None
    selection: Selection
    now: float


class Comparison:
    """Compares one message, or one row of a part. Raises BodyDamaged and OSError."""

    def __init__(self, rules: Rules, family: Family, head: Member) -> None:
        self._rules = rules
        self._config = rules.inputs.replanner.config
        self._family = family
        self._head = head
        self._sides = Pairing(rules.inputs, family, head)
        stored = [item for item in self._sides.stored if not item.last.is_withdrawn]
        self._pairs, self._unwanted, self._missing = _match(stored, self._sides.wanted)

    def list_differences(self) -> list[Difference]:
        missing = [self._judge_missing(wanted) for wanted in self._missing]
        found = [*chain.from_iterable(self._judge_pair(*pair) for pair in self._pairs), *missing]
        found += self._list_wrong()
        for member, routes, reason in self._sides.left_out:
            found.append(Difference(kind="left_out", member=member, routes=routes, note=reason))
        if found and self._rules.before is not None:
            found = self._keep_effects(found, Pairing(self._rules.before, self._family, self._head))
        found = [item for item in found if is_selected(item, self._rules.selection)]
        found = [self._check_start(item, found) for item in found]
        if any(item.kind == "missing" for item in found):
            found = list(map(_withdraw, found))
        return found

    def _judge_pair(self, stored: Stored, wanted: Wanted) -> Iterator[Difference]:
        last = stored.last
        found = Difference(
            kind="different", member=stored.member, routes=wanted.routes, target=stored.target, sent=last, wanted=wanted
        )
        is_same = _is_same(stored, wanted) and not compare_requests(self._rules.inputs, last, wanted)
        if not is_same and last.delivery.values.get(PROCESSED_KEY) != self._config.hash:
            found = found.left_out(self._why_unchanged(stored, wanted) or self._why_unsent(wanted))
            yield found
        elif last.state in ("dead", "parked"):
            yield found.left_out(HELD)
        elif last.state in ("dropped", "expired"):
            yield found.left_out(self._why_unchanged(stored, wanted))
        if not found.is_sent:
            return
        for sent in stored.rounds:
            if sent.state == "delivered" and _has_other_address(self._rules.inputs, sent, wanted):
                yield replace(found, kind="wrong", sent=sent, note="its address or another placeholder was wrong")

    def _why_unchanged(self, stored: Stored, wanted: Wanted) -> str:
        """The reason why a stored delivery cannot get other content."""
        last = stored.last
        if last.is_edited:
            return "a person has edited its delivery"
        if last.state in ("dropped", "expired", "superseded"):
            return "its delivery was discarded or has expired"
        if last.read_body() is None:
            return DELETED
        if last.state in ("dead", "parked") and (last.cause or not last.is_unsent):
            return HELD
        if last.state in ("due", "forwarded") and (last.delivery.round or not last.is_unsent):
            return "it is on its way with the old content: process it again when it has arrived"
        if _summary_of(wanted) not in self._second_plan:
            return "its content is different each time, so it cannot be compared"
        return ""

    @cached_property
    def _second_plan(self) -> list[object]:
        return list(map(_summary_of, Pairing(self._rules.inputs, self._family, self._head).wanted))

    def _why_unsent(self, wanted: Wanted) -> str:
        """The reason why a planned delivery must not be sent."""
        target = self._config.targets.get(wanted.target)
        takes_lists = target is not None and isinstance(target.overwrites, ListKey)
        if takes_lists and wanted.member.message.made == "part":
            return WHOLE_LIST
        if wanted.delivery.expires is not None and wanted.delivery.expires <= self._rules.now:
            return "it has expired"
        return ""

    def _judge_missing(self, wanted: Wanted) -> Difference:
        found = Difference(kind="missing", member=wanted.member, routes=wanted.routes, target=wanted.target)
        return replace(found, wanted=wanted).left_out(self._why_unsent(wanted) or self._why_twice(wanted))

    def _why_twice(self, wanted: Wanted) -> str:
        """The reason why a missing delivery may repeat something."""
        sides = self._sides
        reach = wanted.start.reach if wanted.start else frozenset()
        reached = {name for member, _ in sides.wrong_ways for name in self._reach_of_way(member)}
        if reach:
            reached.update(item.target for item in self._unwanted)
            reached.update(name for member in self._head.with_children() for name in sides.list_writes(member))
        if reached & {wanted.target, *reach}:
            return "its old way may have reached the same target"
        if self._rules.selection.target != wanted.target:
            for item in self._unwanted:
                if not item.rounds[0].is_unsent and _may_be_same_system(self._config, item.target, wanted.target):
                    doubt = f"{wanted.target} may have got it as {item.target}"
                    return f"{doubt}; if not, select it with --target {wanted.target}"
        return ""

    def _reach_of_way(self, member: Member) -> frozenset[str]:
        if member.state == "done" and member.message.made != "event":
            return self._sides.list_writes(member)
        return self._sides.reach_of(member.message.route)

    def _check_start(self, item: Difference, selected: Sequence[Difference]) -> Difference:
        """The bus plans a message for all its targets, so none of them may be left out."""
        start = item.wanted.start if item.wanted else None
        if item.kind != "missing" or start is None or not start.is_planned_later:
            return item
        needed = self._missing if start.record is None else self._sides.wanted
        chosen = [other.wanted for other in selected if other.kind == "missing" and other.wanted]
        if sum(one.start is start for one in chosen) < sum(one.start is start for one in needed):
            return item.left_out("it would also go to targets that have it, or that are not selected")
        return item

    def _list_wrong(self) -> Iterator[Difference]:
        allowed = self._rules.selection.routes
        main = [wanted for wanted in self._sides.wanted if not wanted.is_copy]
        names = {one.target if allowed is None or one.routes[-1] in allowed else "another route" for one in main}
        right = f"it belongs to {', '.join(sorted(names)) or 'no target'}"
        for item in self._unwanted:
            found = Difference(kind="wrong", member=item.member, routes=item.routes, target=item.target, sent=item.last)
            if any(sent.state == "delivered" for sent in item.rounds):
                yield replace(found, note=right)
            elif item.last.is_unsent:
                yield replace(found, note=f"{right}; it still waits here, or is held")
            elif item.last.delivery.maybe_sent or item.last.state in ("due", "forwarded", "parked", "dead"):
                yield replace(found, note=f"{right}; it may have arrived here")
        for member, routes in self._sides.wrong_ways:
            route = member.message.route
            way = route if route.startswith(TOPIC_PREFIX) else f"route:{route}"
            yield Difference(kind="wrong", member=member, routes=routes, target=way, note=right)

    def _keep_effects(self, found: Sequence[Difference], before: Pairing) -> list[Difference]:
        """The findings that one change explains. A message may also differ because of other changes."""
        if not (before.is_planned or self._sides.is_planned):
            return list(found)
        if list(map(_summary_of, before.wanted)) == list(map(_summary_of, self._sides.wanted)):
            return []
        earlier = {(item.target, item.delivery.nr): item for item in before.wanted}
        return [item for item in found if self._is_effect(item, earlier)]

    def _is_effect(self, item: Difference, earlier: Mapping[tuple[str, int], Wanted]) -> bool:
        wanted = item.wanted
        old = None if wanted is None else earlier.get((wanted.target, wanted.delivery.nr))
        if wanted is None or old is None:
            return True
        if item.sent is None or _summary_of(old) == _summary_of(wanted):
            return False
        read = self._rules.inputs.replanner.fields
        went, was, now = (
            read(body or b"", wanted.delivery.media) for body in (item.sent.read_body(), old.body, wanted.body)
        )
        return has_old_value(went, was, now)


def is_selected(item: Difference, selection: Selection) -> bool:
    """Whether a finding is in the selected route or behind it, and within the routes of the caller."""
    own = [route for route in (item.member.message.route, *item.routes[-1:]) if not route.startswith(TOPIC_PREFIX)]
    return (
        selection.route in (None, *item.routes)
        and (not selection.target or item.target in ("", selection.target))
        and (selection.routes is None or set(own or item.routes[-2:-1]) <= set(selection.routes))
    )


def _withdraw(item: Difference) -> Difference:
    """Ends a delivery that has not reached its wrong target. Only a message that gets another one may lose it."""
    if item.kind == "wrong" and item.sent and item.sent.is_unsent and not item.sent.delivery.round:
        return replace(item, kind="withdrawn")
    return item


def _match(
    stored: Sequence[Stored], wanted: Sequence[Wanted]
) -> tuple[list[tuple[Stored, Wanted]], list[Stored], list[Wanted]]:
    """Pairs the deliveries of each target, the most similar first. Also returns the rest of both sides."""
    pairs = []
    unwanted = list(stored)
    missing = list(wanted)
    tests: list[Callable[[Stored, Wanted], bool]] = [
        _is_same,
        lambda old, new: old.member is new.member and old.last.delivery.nr == new.delivery.nr,
        lambda old, new: (old.member.message.made == "tap") == new.is_copy,
    ]
    for is_alike in tests:
        rest = []
        for new in missing:
            at = next((at for at, old in enumerate(unwanted) if old.target == new.target and is_alike(old, new)), None)
            if at is None:
                rest.append(new)
            else:
                pairs.append((unwanted.pop(at), new))
        missing = rest
    return pairs, unwanted, missing


def _is_same(stored: Stored, wanted: Wanted) -> bool:
    return not list_other_marks(stored.last.delivery, wanted.delivery) and stored.last.read_body() == wanted.body


def compare_requests(inputs: Inputs, sent: Sent, wanted: Wanted) -> RequestChange | None:
    """The change in what the target builds around the same body. A waiting delivery is built when it is sent."""
    if sent.state in ("due", "forwarded"):
        return None
    return inputs.requests.compare(sent.request, sent.delivery, wanted.delivery, wanted.body, sent.delivery.headers)


def list_other_marks(old: StoredDelivery, new: NewDelivery) -> list[str]:
    """The differences apart from the body. A replaced output keeps the values of older plans too."""
    found = []
    if not planned_values(new.values).items() <= old.values.items():
        found.append("another address")
    if {**old.headers, HOPS_HEADER: ""} != {**(new.headers or {}), HOPS_HEADER: ""}:
        found.append("another set of headers")
    return found


def _has_other_address(inputs: Inputs, sent: Sent, wanted: Wanted) -> bool:
    """Whether a receiver should not have got the delivery. Unless the target declares its receivers, any changed
    placeholder may choose one, as the header of a tenant does. A further placeholder does not count."""
    target = inputs.replanner.config.targets.get(wanted.target)
    receivers = None if target is None else target.component.receivers
    if receivers is not None:
        change = compare_requests(inputs, sent, wanted)
        if change is not None:
            return not receivers(change.old) <= receivers(change.new)
    old = sent.delivery.values
    return any(old.get(key, value) != value for key, value in planned_values(wanted.delivery.values).items())


def _summary_of(wanted: Wanted) -> object:
    return wanted.target, wanted.body, planned_values(wanted.delivery.values), dict(wanted.delivery.headers or {})


def _may_be_same_system(config: Config, old: str, new: str) -> bool:
    """Whether a target may have been renamed, or one is a group with the other."""
    if old not in config.targets:
        return True
    members = config.targets[new].members if new in config.targets else ()
    return bool({old, *config.targets[old].members} & {new, *members})


def has_old_value(went: Any, was: Any, now: Any) -> bool:
    """Whether a field that a change has replaced went out with its old value. None is a body without fields."""
    if None in (went, was, now) or was == now:
        return True
    return bool(_changed_paths(was, now) - _changed_paths(was, went))


def _changed_paths(old: Any, new: Any) -> set[str]:
    return {path for path, _, _ in changed_values(old, new)}
