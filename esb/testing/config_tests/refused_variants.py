"""Plans the variants of a route's samples, and finds one for each cause of a refusal."""

import re
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from itertools import takewhile
from typing import Final

from msgspec import Struct

from esb.config.contracts.contract import Contract
from esb.config.contracts.folder import ContractFolder
from esb.config.ways import BY_STEPS
from esb.dry_run.explain import example_message
from esb.dry_run.replan import Replanner, ReplanResult
from esb.engine.routing.compiled_route import CompiledRoute, CompiledStep, all_steps
from esb.engine.routing.plan_context import PlanListener
from esb.engine.routing.purpose import previewing
from esb.engine.routing.watches.route_reads import RouteReads
from esb.errors import ExpressionError, MessageError, counted
from esb.message.message import Headers, Message
from esb.message.shapes.walks import Keys
from esb.message.trees.tree_rules import TreeRules
from esb.testing.config_tests.variants import JsonSample, XmlSample

MAX_VARIED_BYTES: Final = 100_000
"""Each variant is a whole document to plan."""
_INDEX: Final = re.compile(r"\[\d+\]")


class Given(Struct, frozen=True):
    """An input message for a dry run of a route: its body, its headers and the name of its file."""

    body: bytes
    headers: dict[str, str] = {}
    name: str = ""


class RefusedVariant(Struct, frozen=True):
    """A valid variant of a sample that the route refuses, with its error. `sample` is the index of the sample that was
    varied.
    """

    name: str
    sample: int
    body: bytes
    error: MessageError


class Variants(Struct, frozen=True):
    """The result of the search for variations of the sample messages that their contract allows and the route refuses.

    `summary` has the number of variants, or the reason why there are none.
    """

    summary: str
    refused: Sequence[RefusedVariant] = ()
    lacks_shape: bool = False


class _StepErrors(PlanListener):
    """Collects the errors that the steps of a route raise for a message in a dry run."""

    def __init__(self) -> None:
        self.errors: list[MessageError] = []

    def on_step(self, step: CompiledStep, before: Message, after: Sequence[Message] | BaseException | None) -> None:
        if isinstance(after, MessageError):
            self.errors.append(after)


def _plan(replanner: Replanner, route: str, given: Given, now: float, listener: _StepErrors | None) -> ReplanResult:
    with previewing():
        return replanner.plan(example_message(route, given.body, given.headers, now, given.name), listener)


def find_refusal(replanner: Replanner, route: str, given: Given, now: float) -> MessageError | None:
    """Runs a message through a route without sending, and returns the error that stops it, or None.

    The error may also stop one of its parts or one of its deliveries.
    """
    listener = _StepErrors()
    for plan in _plan(replanner, route, given, now, listener).with_inner():
        parked = [item.reason for item in plan.deliveries if item.state == "parked"]
        if plan.code or parked or plan.state in ("quarantined", "refused"):
            return next(iter(listener.errors), MessageError("; ".join(parked) or plan.reason, code=plan.code or None))
    return None


def cause_of(error: MessageError) -> Hashable:
    """Returns a key by which errors with the same cause are grouped.

    The key names the part of an expression that has failed, or the first rule that is broken, in whichever item of a
    list.
    """
    if isinstance(error, ExpressionError):
        return error.code, _INDEX.sub("", error.place), error.text, error.offset
    return error.code, _INDEX.sub("", error.errors[0].place), error.errors[0].message


def find_refused_variants(
    replanner: Replanner, route: str, samples: Sequence[Given], tests: Sequence[Given], now: float
) -> Variants:
    """Makes valid variants of the samples that a route accepts, and returns one variant for each cause of a refusal.

    A cause is left out if one of the `tests` is refused for it, because its author has decided on that cause already.
    """
    compiled = replanner.planners[route].route
    config = replanner.config
    leading = list(takewhile(lambda step: step.effect.body not in ("mapped", "parts"), compiled.steps))
    read = next((step for step in leading if step.effect.body == "read"), None)
    if read is None or not ("json" in read.step.codec.media_type or TreeRules.of(read.step.format).xml):
        return Variants("Variants need a route that reads XML or JSON.")
    names = (read.effect.shape, *(step.effect.contract for step in leading if step.effect.is_check))
    folder = ContractFolder(config.contracts_folder, compiled=config.compiled_schemas)
    contracts = (folder.get(name) for name in names if name)
    contract = next((one for one in contracts if one.shape.known), None)
    if contract is None:
        step = f'{{ read = "{read.step.format}", shape = "NAME@1" }}'
        summary = f"A shape would give variants of the samples: {step}, with the sender's schema in contracts/."
        return Variants(summary, lacks_shape=True)
    refusal = partial(find_refusal, replanner, route, now=now)
    distinct = [one for at, one in enumerate(samples) if one not in samples[:at]]
    small = [one for one in distinct if len(one.body) <= MAX_VARIED_BYTES]
    if not (usable := [sample for sample in small if refusal(sample) is None]):
        return Variants(f"Variants need a sample of at most {MAX_VARIED_BYTES // 1000} kB that the route takes.")
    varier = _Varier(compiled, read, contract)
    count = 0
    by_cause = dict[Hashable, RefusedVariant]()
    for sample in usable:
        for name, body in varier.vary(sample.body):
            count += 1
            if (error := refusal(Given(body, sample.headers, sample.name))) is not None:
                by_cause.setdefault(cause_of(error), RefusedVariant(name, samples.index(sample), body, error))
    kept = by_cause.keys() & {cause_of(error) for test in tests if (error := refusal(test)) is not None}
    refused = [variant for cause, variant in by_cause.items() if cause not in kept]
    tried = f"{counted(count, 'variant')} of {counted(len(usable), 'sample')}, as {contract.name} allows"
    found = f"{counted(len(refused), 'cause')} of a refusal" if refused else "no new cause of a refusal"
    summary = f"{tried}: {found}{f', besides {len(kept)} that tests expect' if kept else ''}."
    lacks_reply = any(_plan(replanner, route, sample, now, None).lacks_reply for sample in usable)
    gaps = _describe_gaps(varier, len(distinct) - len(small), len(small) - len(usable), lacks_reply)
    return Variants(" ".join((summary, *gaps)), refused)


def _describe_gaps(varier: _Varier, large: int, refused: int, lacks_reply: bool) -> Iterator[str]:
    """Yields a sentence for each reason why the search may have missed variants that the route refuses."""
    reasons = {f"over {MAX_VARIED_BYTES // 1000} kB": large, "that the route refuses": refused}
    if skipped := [f"{counted(count, 'sample')} {reason}" for reason, count in reasons.items() if count]:
        yield f"Not varied: {', '.join(skipped)}."
    if varier.has_invalid_sample:
        yield f"A sample breaks {varier.contract.name}, so variants may be missing or invalid."
    if varier.invalid:
        yield f"Left out: {counted(len(varier.invalid), 'variant')} that {varier.contract.name} does not allow."
    if lacks_reply:
        yield "The steps behind a request to another system were not tried."


class _Varier:
    """Generates valid variants of sample messages for tests, by changing the fields that a route reads.

    A change is tried in the first sample that has it.
    """

    def __init__(self, route: CompiledRoute, read: CompiledStep, contract: Contract) -> None:
        self._read = read.step
        self.contract = contract
        self._is_read = _reads_path(route)
        self._done: set[tuple[Keys, str]] = set()
        self.invalid: set[tuple[Keys, str]] = set()
        self.has_invalid_sample = False

    def vary(self, body: bytes) -> Iterator[tuple[str, bytes]]:
        """Yields the name and the body of each new variant of a sample that the contract allows."""
        try:
            faults = self._faults(body)
            self.has_invalid_sample |= bool(faults)
            changes = dict.fromkeys(change[:2] for change in self._open(body).changes())
            read = {path[:end] for path, _ in changes if self._is_read(path) for end in range(len(path) + 1)}
            for path, words in (key for key in changes if key[0] in read and key not in self._done):
                sample = self._open(body)
                for change in [change for change in sample.changes(path) if change[:2] == (path, words)]:
                    change.apply()
                variant = sample.encode()
                if self._faults(variant) <= faults:
                    self._done.add((path, words))
                    self.invalid.discard((path, words))
                    yield f"{'.'.join(path) or 'the body'} {words}", variant
                else:
                    self.invalid.add((path, words))
        except MessageError:  # a step has unpacked the sample before the read
            self.has_invalid_sample = True

    def _open(self, body: bytes) -> XmlSample | JsonSample:
        shape = self.contract.shape
        is_xml = TreeRules.of(self._read.format).xml
        return XmlSample(body, shape) if is_xml else JsonSample(body, shape, self._read.codec)

    def _faults(self, body: bytes) -> set[tuple[str, str]]:
        tree = body if self.contract.checks_xml else self._read.codec.decode(body).tree
        message = Message(
            uid="", route="", accepted_at=0, body=tree, raw=body, headers=Headers(), format=self._read.format
        )
        return {(_INDEX.sub("", item.place), item.message) for item in self.contract.check(message, True)}


def _reads_path(route: CompiledRoute) -> Callable[[Keys], bool]:
    """Returns a function that says whether the route uses the field at a path.

    Without a map a target gets all fields. The paths in a part of a split begin further down.
    """
    steps = all_steps(route, without=BY_STEPS)  # the map of a copy or a request keeps no field from the recipients
    uses = {point.body for point in RouteReads(route).points.values()}
    if not any(step.effect.map for step in steps):
        return lambda path: True
    starts = None if route.split_index is not None else 1
    return lambda path: any(not use.unused([path[at:]]) for use in uses for at in range(len(path))[:starts]) or not path
