"""Finds all differences between two plans of one message, and what they mean for each target. Pure."""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, Literal, NamedTuple, get_args

from msgspec import Struct
from msgspec.structs import replace

from esb.dry_run.changed_fields import FieldNames
from esb.dry_run.destinations import Destination, end_of, name_cause
from esb.dry_run.replan import Replanner, ReplanResult
from esb.dry_run.replayed_requests import OutputKind
from esb.dry_run.request_changes import find_request_change
from esb.dry_run.template_changes import TemplateComparison
from esb.engine.store.records import NewDelivery
from esb.message.bodies.diff import describe_changes, describe_placeholders
from esb.message.delivery_marks import planned_values
from esb.message.masking import Mask
from esb.message.part_names import Names
from esb.message.topic_names import TOPIC_PREFIX

DifferenceKind = Literal["fails", "passes", "elsewhere", "body", "otherwise"]
"""The kind of a difference, the gravest first. fails: the message fails now. passes: it failed before.
elsewhere: it goes to other targets. body: a target gets another body. otherwise: keys, headers or addresses differ."""

FAILED_STATES: Final = ("quarantined", "unmatched", "dead", "refused")


class PlanDifference(Struct, frozen=True):
    """One difference between the old and the new plan of a message.

    `what` is the same text for all messages that differ in the same way. `effect` ends a sentence that begins with "3
    messages would". `fields` names the fields whose content differs. If `effect` has the reason of a message, `trouble`
    is the same text without it.
    """

    kind: DifferenceKind
    what: str
    effect: str
    details: Callable[[Mask], tuple[str, ...]] = lambda mask: ()
    fields: tuple[str, ...] = ()
    trouble: str = ""


class Sent(Struct, frozen=True):
    """A planned delivery with its bytes, and the headers and the id of its message."""

    delivery: NewDelivery
    body: bytes
    headers: Mapping[str, str] = {}
    uid: str = ""


class TargetChange(Struct, frozen=True):
    """Compares the old and the new deliveries of one message to one target.

    `pairs` has the deliveries that both plans make. `added` and `removed` count the deliveries that only one plan
    makes.
    """

    pairs: Sequence[tuple[Sent, Sent]]
    added: int
    removed: int
    is_reordered: bool

    @property
    def changed(self) -> list[tuple[Sent, Sent]]:
        """The pairs of an old and a new delivery whose bodies differ."""
        return [(old, new) for old, new in self.pairs if old.body != new.body]


class _Ends(NamedTuple):
    """Says whether the old and the new plan are complete, or have stopped at a reply that is not known.

    An incomplete plan may make further deliveries after that reply, so a delivery that it lacks is no difference.
    """

    before: bool
    after: bool

    def limit(self, change: TargetChange) -> TargetChange:
        """Returns the change without the added or removed deliveries that may only be due to a plan that has stopped at
        an unknown reply.
        """
        return replace(change, added=change.added * self.before, removed=change.removed * self.after)

    def shows(self, kind: DifferenceKind) -> bool:
        """Whether a dry run got far enough to prove a difference of this kind. A new failure ("fails") needs a complete
        run with the old configuration, and the end of a failure one with the new.
        """
        return self.before if kind == "fails" else self.after


class PlanComparison:
    """Compares the plans of two configurations."""

    def __init__(self, before: Replanner, after: Replanner) -> None:
        self._read_tree = after.tree
        self._names = after.config.names
        self._new_planners = after.planners
        self._old_requests = before.requests
        self._new_requests = after.requests
        self._field_names = FieldNames(after, before.config)
        self._templates = TemplateComparison(before, after)

    def compare(
        self, before: ReplanResult, after: ReplanResult
    ) -> tuple[list[PlanDifference], dict[str, TargetChange]]:
        """Compares two plans of a message.

        Returns all differences, the gravest first, and the change for each target.
        """
        if before.unread or after.unread:  # both plans are of the same bytes
            before, after = (replace(side, body=before.body or after.body) for side in (before, after))
        old = _sent_by_target(before)
        new = _sent_by_target(after)
        ends = _Ends(not before.lacks_reply, not after.lacks_reply)
        targets = {name: ends.limit(_match(old[name], new[name])) for name in sorted({*old, *new})}
        shown = {self._names.shown("target", name): item for name, item in targets.items()}
        remaining, drops = self._separate_dropped_rows(before)
        found = [item for item in _compare_failures(remaining, after, self._names) if ends.shows(item.kind)]
        failures = {item.kind for item in found}
        found += drops
        found += _compare_targets(before, after, shown, failures, ends, self._names)
        for name, item in shown.items():
            found += self._compare_content(f"to {name}", f"go to {name}", item)
        others = [what for name, item in targets.items() for what in self._compare_metadata(name, item)]
        addresses = {f"{_METADATA['values']} to {name}": item for name, item in shown.items()}
        found += self._compare_outputs(before, after, ends, failures)
        found.sort(key=lambda item: get_args(DifferenceKind).index(item.kind))
        if before.key != after.key and not (found and None in (before.key, after.key)):  # an ended plan has no key
            others.insert(0, "the idempotency key")
        if not found and all(ends) and _groups(before) != _groups(after):
            others.append("the key of a group")
        described = {what: _differ_in(what, addresses.get(what)) for what in others}
        for name, item in targets.items():
            described |= self._compare_requests(name, f"at {self._names.shown('target', name)}", item)
        found += described.values()
        if not found and all(ends) and _end_states(before) != _end_states(after):
            found.append(_moved("otherwise", _destination(after, self._names), _destination(before, self._names)))
        if not found and all(ends) and _keys(before) != _keys(after):
            found.append(
                PlanDifference("otherwise", "an inner key", "differ in the idempotency key of a part or a later route")
            )
        return found, targets

    def _separate_dropped_rows(self, before: ReplanResult) -> tuple[list[ReplanResult], list[PlanDifference]]:
        """Finds the rows of a file that failed under the old configuration, and that the new one would drop on their
        release.

        Returns the old plans without these rows, and the differences for them. The new plan of their file does not show
        the end of these rows, because its read step leaves them out.
        """
        remaining = []
        drops = {}
        for plan in before.with_inner():
            planner = self._new_planners.get(plan.route) if _failed(plan) else None
            drop = None if planner is None else planner.doubts.find_drop(plan.decision.doubts)
            if drop is None:
                remaining.append(plan)
            else:
                what = f"a held row dropped ({drop.reason})"
                drops[what] = PlanDifference("passes", what, f"have {what}")
        return remaining, list(drops.values())

    def _compare_outputs(
        self, before: ReplanResult, after: ReplanResult, ends: _Ends, failures: set[DifferenceKind]
    ) -> Iterator[PlanDifference]:
        """Yields the differences in the requests, undo requests and replies of two plans.

        An added or removed output is not reported if a new failure, or the end of a failure, explains it.
        """
        old = _outputs(before)
        new = _outputs(after)
        for kind, name in sorted({*old, *new}):
            shown = self._names.shown("route" if kind == "reply" else "target", name)
            noun, verb = (text.format(shown) for text in _OUTPUT_WORDS[kind])
            change = ends.limit(_match(old[kind, name], new[kind, name]))
            for count, cause, word in ((change.added, "passes", "also"), (change.removed, "fails", "no longer")):
                if count and cause not in failures:
                    yield PlanDifference("elsewhere", f"{word} {noun}", f"{word} {verb}")
            yield from self._compare_content(noun, verb, change)
            labels = {**_METADATA, "values": "the status or the addressee"} if kind == "reply" else _METADATA
            is_rewritten = kind != "reply" and self._templates.is_rewritten(name)
            fields = (field for pair in change.pairs for field in _changed_metadata(*pair))
            others = [labels[field] for field in fields if field != "values" or not is_rewritten]
            if is_rewritten:
                others += [f"the {option}" for option in self._list_changed_options(name, change)]
            others += ["the order"] * change.is_reordered
            found = [
                _differ_in(f"{what} of {noun}", change if what == _METADATA["values"] else None) for what in others
            ]
            built = {} if kind == "reply" else self._compare_requests(name, f"of {noun}", change)
            yield from ({item.what: item for item in found} | built).values()

    def _compare_requests(self, target: str, where: str, change: TargetChange) -> dict[str, PlanDifference]:
        """Finds the first request that the target's adapter would build differently from an equal body.

        Returns the difference under its `what`, or an empty dict.
        """
        if self._new_requests.find(target) is None:
            return {}
        option = next(iter(self._list_changed_options(target, change)), None)
        for old, new in change.pairs:
            if old.body != new.body or (option is None and old.delivery.values != new.delivery.values):
                continue
            was = self._old_requests.of_planned(old.delivery, old.body, old.headers)
            now = self._new_requests.of_planned(new.delivery, new.body, new.headers)
            found = find_request_change(was, now, old.delivery.values, new.delivery.values)
            if found is not None:
                what = f"the {option or 'content'} {where}"
                return {
                    what: PlanDifference(
                        "otherwise", what, f"differ in {what}", partial(found.describe, self._read_tree)
                    )
                }
        return {}

    def _list_changed_options(self, target: str, change: TargetChange) -> list[str]:
        values = [(old.delivery.values, new.delivery.values) for old, new in change.pairs]
        return self._templates.list_changed(target, values)

    def _compare_content(self, what: str, verb: str, change: TargetChange) -> Iterator[PlanDifference]:
        if not (pairs := change.changed):
            return
        bodies = [(old.body, new.body, (old.delivery.media, new.delivery.media)) for old, new in pairs]
        fields = dict.fromkeys(name for item in bodies for name in self._field_names.list_changed(*item))
        details = partial(describe_changes, *bodies[0], self._read_tree)
        yield PlanDifference("body", what, f"{verb} with different content", details, tuple(fields))

    def _compare_metadata(self, target: str, change: TargetChange) -> Iterator[str]:
        """Yields the name of each difference of a target's deliveries apart from the body, such as their order or
        headers.
        """
        shown = self._names.shown("target", target)
        for option in self._list_changed_options(target, change):
            yield f"the {option} at {shown}"
        if change.is_reordered:
            yield f"the order of the deliveries to {shown}"
        for old, new in change.pairs:
            for name in _changed_metadata(old, new):
                if name == "order_key" and self._templates.gives_order(target):
                    continue
                if name == "values" and planned_values(old.delivery.values) == planned_values(new.delivery.values):
                    yield f"the handling of the response of {shown}"
                elif name != "values" or not self._templates.is_rewritten(target):
                    yield f"{_METADATA[name]} to {shown}"


_METADATA: Final = {
    "order_key": "the order key",
    "values": "the address",
    "headers": "headers",
    "expires": "the expiry",
    "due": "the time",
    "media": "the media type",
}
"""The compared fields of a delivery apart from its body, with their names in texts."""
_OUTPUT_WORDS: Final[Mapping[OutputKind, tuple[str, str]]] = {
    "request": ("a request to {}", "send a request to {}"),
    "undo": ("an undo request to {}", "be undone, after a failure, by a request to {}"),
    "reply": ("a reply of route {}", "get a reply of route {}"),
}
"""The noun and the verb for each output apart from events, which count as deliveries."""


def _differ_in(what: str, addressed: TargetChange | None) -> PlanDifference:
    """Builds the difference for a changed property of a plan other than the body, which `what` names.

    Its details show the first changed address of the `addressed` deliveries.
    """
    if addressed:
        for pair in addressed.pairs:
            old, new = (planned_values(side.delivery.values) for side in pair)
            if old != new:
                return PlanDifference("otherwise", what, f"differ in {what}", partial(describe_placeholders, old, new))
    return PlanDifference("otherwise", what, f"differ in {what}")


def _changed_metadata(old: Sent, new: Sent) -> list[str]:
    """Names the fields of a delivery that differ, apart from its body. The media type counts only if the bodies are
    equal.
    """
    changed = [name for name in _METADATA if getattr(old.delivery, name) != getattr(new.delivery, name)]
    return [name for name in changed if name != "media" or old.body == new.body]


def _outputs(result: ReplanResult) -> defaultdict[tuple[OutputKind, str], list[Sent]]:
    found = defaultdict[tuple[OutputKind, str], list[Sent]](list)
    for item in (item for plan in result.with_inner() for item in plan.outputs if item.kind != "event"):
        found[item.kind, item.delivery.target].append(Sent(item.delivery, item.body))
    return found


def _keys(result: ReplanResult) -> list[object]:
    return [item.keys for item in result.with_inner() if item.keys]


def _groups(result: ReplanResult) -> list[str]:
    return [item.group for item in result.with_inner() if item.group is not None]


def _match(old: Sequence[Sent], new: Sequence[Sent]) -> TargetChange:
    """Pairs the old deliveries to a target with the new ones, and counts those without a partner.

    Equal deliveries are paired first, so that one added or removed delivery does not make all later ones differ.
    """
    places: dict[int, int] = {}
    ways = (_with_metadata, _by_body, _by_message, _by_nothing) if len(old) + len(new) > 2 else (_by_nothing,)
    for identify in ways:
        free = defaultdict[object, deque[int]](deque)
        taken = set(places.values())
        for at, item in enumerate(new):
            if at not in taken:
                free[identify(item)].append(at)
        for at, item in enumerate(old):
            if at in places:
                continue
            candidates = free[identify(item)]
            if candidates:
                places[at] = candidates.popleft()
    pairs = [(old[was], new[now]) for was, now in sorted(places.items())]
    is_same_set = len(old) == len(new) and all(was.body == now.body for was, now in pairs)
    is_reordered = is_same_set and [item.body for item in old] != [item.body for item in new]
    return TargetChange(pairs, len(new) - len(pairs), len(old) - len(pairs), is_reordered)


def _with_metadata(sent: Sent) -> object:
    return sent.body, *(repr(getattr(sent.delivery, name)) for name in _METADATA)


def _by_body(sent: Sent) -> object:
    return sent.body


def _by_message(sent: Sent) -> object:
    return sent.uid


def _by_nothing(sent: Sent) -> object:
    return None


def _compare_failures(before: Sequence[ReplanResult], after: ReplanResult, names: Names) -> Iterator[PlanDifference]:
    """Yields a difference for each new failure of a message, and one if a failure has ended.

    Plans with equally many messages are compared position by position, because one part may fail where another no
    longer does.
    """
    plans = before, list(after.with_inner())
    by_place = len(plans[0]) == len(plans[1])
    old, new = (
        [((at * by_place, item.route, item.state, item.code), item) for at, item in enumerate(side) if _failed(item)]
        for side in plans
    )
    fresh = Counter(key for key, _ in new) - Counter(key for key, _ in old)
    for end, item in {end_of(item): item for key, item in reversed(new) if key in fresh}.items():
        effect = f"fail and {end.describe()}"
        trouble = f"fail and {end.without_reason().describe()}"
        yield PlanDifference("fails", str(end), effect, partial(_describe_failure, item), trouble=trouble)
    if corrected := Counter(key[0] for key, _ in old) - Counter(key[0] for key, _ in new):
        now = _destination(after, names)
        was = next(end_of(item) for key, item in old if key[0] in corrected)
        trouble = f"no longer fail, and {now.without_reason().describe()}"
        yield PlanDifference("passes", f"{now}, was {was}", f"no longer fail, and {now.describe()}", trouble=trouble)


def _failed(result: ReplanResult) -> bool:
    return result.state in FAILED_STATES


def _describe_failure(result: ReplanResult, mask: Mask) -> tuple[str, ...]:
    return (mask.text(result.reason),)


def _compare_targets(
    before: ReplanResult,
    after: ReplanResult,
    targets: Mapping[str, TargetChange],
    known: set[DifferenceKind],
    ends: _Ends,
    names: Names,
) -> Iterator[PlanDifference]:
    """Yields the differences for targets that get more or fewer deliveries, unless a `known` failure or its end
    explains them.
    """
    more = [name for name, item in targets.items() if item.added and "passes" not in known]
    fewer = [name for name, item in targets.items() if item.removed and "fails" not in known]
    gained, lost = (", ".join(name for name in some if not targets[name].pairs) for some in (more, fewer))
    if gained and lost:
        yield _moved("elsewhere", Destination(gained), Destination(lost))
    elif (gained or lost) and all(ends) and not known and not any(item.pairs for item in targets.values()):
        yield _moved("elsewhere", _destination(after, names), _destination(before, names))
    elif gained:
        yield PlanDifference("elsewhere", f"also to {gained}", f"also go to {gained}")
    elif lost:
        yield PlanDifference("elsewhere", f"no longer to {lost}", f"no longer go to {lost}")
    for word, some in (("more", more), ("fewer", fewer)):
        for name in (name for name in some if targets[name].pairs):
            yield PlanDifference("elsewhere", f"{word} deliveries to {name}", f"make {word} deliveries to {name}")


def _sent_by_target(result: ReplanResult) -> defaultdict[str, list[Sent]]:
    """Groups all deliveries of a plan by target. An event counts as a delivery to its topic, regardless of the
    subscribers.
    """
    found = defaultdict[str, list[Sent]](list)
    for made in result.with_inner():
        deliveries = [event.delivery for event in made.outputs] if _is_event(made) else made.deliveries
        for item in deliveries:
            found[item.target].append(
                Sent(item, made.body if item.body is None else item.body.data or b"", made.headers, made.uid)
            )
    return found


def _is_event(result: ReplanResult) -> bool:
    return result.route.startswith(TOPIC_PREFIX)


def _end_states(result: ReplanResult) -> list[tuple[str, str]]:
    """Returns the final state and the reason of each message in a plan that has no deliveries and is no event.

    Of an error only the cause counts, because its text may quote a limit or a line that has changed.
    """
    ended = [item for item in result.with_inner() if not (item.deliveries or _is_event(item))]
    return [(item.state, name_cause(item) if item.code else item.reason) for item in ended]


def _moved(kind: DifferenceKind, after: Destination, before: Destination) -> PlanDifference:
    """Returns the difference for a message that has another destination than before."""
    effect = f"{after.describe()} instead of {before.describe('going', 'being')}"
    if kind == "elsewhere" and after.targets and before.targets:
        effect = f"go {after}, not {before}"
    elif after.targets and after == before:
        effect = f"take another way {after}"
    trouble = f"{after.without_reason().describe()} instead of {before.without_reason().describe('going', 'being')}"
    return PlanDifference(kind, f"{after}, was {before}", effect, trouble=trouble if after.why or before.why else "")


def _destination(result: ReplanResult, names: Names) -> Destination:
    targets = sorted(names.shown("target", name) for name in _sent_by_target(result))
    return Destination(", ".join(targets)) if targets else end_of(result)
