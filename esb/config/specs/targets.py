"""The sections `[target.NAME]`, with their batches, backlogs and questions."""

import re
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct, field

from esb.config.policies.circuit_breaker import OpenAfter
from esb.config.policies.opening_hours import OpeningHours
from esb.config.specs.components import ComponentSpec, StepSpec
from esb.config.specs.key_facts import Key, KeyName
from esb.errors import OptionError
from esb.plugin.component import OverwrittenKey
from esb.plugin.option_types import Duration, Expression, Rate, RequestMap, RequestTemplate, Size, Template

_HOST_FROM_MESSAGE: Final = re.compile(r"([A-Z]+ +)?(\w*://[^/?]*)?\{")
_VARIABLE: Final = re.compile(r"\{\s*var\.[\w.]+\s*\}")


class TargetBacklog(Struct, frozen=True, forbid_unknown_fields=True):
    """The backlog of one target at which its sources are refused. None: a quarter of the outbox limit."""

    rows: Annotated[int, Meta(ge=1)] | None = None
    size: Size | None = None


BATCH_FORMS = ("json-array", "ndjson", "lines", "bulk")
"""The ways to join bodies that need no codec."""


class BatchSpec(Struct, frozen=True, forbid_unknown_fields=True):
    """One batch of a target: up to `count` deliveries and `size` bytes, or everything that arrived within `wait`.
    `each` is evaluated for every delivery on the response (`status`, `reply`) and is true when it was accepted; `i`
    is its index in the batch, from 0. `form` is one of `BATCH_FORMS`, or a format with envelopes. With `counter`
    the envelope gets its control numbers from a counter. `envelope` is a document in which `...` stands for the
    bodies. `results` is the list in the response with a `result` for each delivery: in their order, or found by
    `item_key` and `result_key`."""

    count: Annotated[int, Meta(ge=1, le=1000)] = 200
    size: Size = Size(1_000_000)
    wait: Duration = Duration(2)
    form: str = field(name="as", default="json-array")
    each: Expression | None = None
    counter: bool | None = None
    envelope: str | None = None
    results: Expression | None = None
    item_key: Expression | None = None
    result_key: Expression | None = None


class AskFirst(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The question that `target` answers before a delivery with an unknown outcome is repeated. `arrived`,
    `not_arrived` and `response` are evaluated on its answer (`status`, `reply`). `after` is the time in which a request
    can still take effect."""

    target: str
    arrived: Expression
    not_arrived: Expression
    body: RequestTemplate | None = field(name="with", default=None)
    after: Duration | None = None
    response: Expression | None = None


MIN_DEFAULT_QUESTION_WAIT_S = 300.0
WhenStuck = Literal["block", "skip", "park-key"]
ParkedWrites = Literal["", "all", "POST and PATCH"]


class TargetSpec(ComponentSpec, frozen=True, kw_only=True):
    """One `[target.NAME]`.

    `ask_first`, `only_reads` and `safe_to_repeat` are promises about the requests of this target. If another target
    inherited them, it could lose or double a write.
    """

    name: str
    was: Annotated[str | None, Key.PLAIN, Key.OPERATING, Key.REMARK, Key.NOT_INHERITED] = None
    owner: Annotated[str, Key.CUSTOM, Key.OPERATING, Key.REMARK, Key.RENDERED] = ""
    auth: Annotated[str | None, Key.CUSTOM, Key.OPERATING, Key.SHOWN] = None
    limit: Annotated[Rate | None, Key.CUSTOM, Key.OPERATING, Key.SHOWN] = None
    burst: Annotated[int | None, Key.SHOWN] = None
    concurrency: Annotated[int, Key.CUSTOM, Key.OPERATING, Key.RENDERED, Key.SHOWN] = 8
    has_default_concurrency: bool = False
    order_by: Annotated[Template | None, Key.CUSTOM, Key.SHOWN] = None
    is_unordered: bool = False  # `order_by = "none"`
    has_default_order: bool = False  # `order_by` is `Component.order_by`
    overwrites: OverwrittenKey | None = None  # gives the order, where there is no `order_by`
    former_overwrites: OverwrittenKey | None = None  # may have ordered the deliveries from before its `order_by`
    partitions: Annotated[int, Key.CUSTOM] = 0
    """Queues on RabbitMQ, each delivered by one node at a time; 0: one for all nodes."""
    when_stuck: Annotated[WhenStuck, Key.PLAIN, Key.OPERATING, Key.RENDERED, Key.SHOWN, Key.FROM_POLICY] = "block"
    retry: Annotated[str, Key.CUSTOM, Key.OPERATING, Key.RENDERED, Key.SHOWN, Key.FROM_POLICY] = "patient"
    timeout: Annotated[Duration, Key.PLAIN, Key.OPERATING, Key.RENDERED, Key.SHOWN] = Duration(30)
    about: Annotated[str, Key.PLAIN, Key.OPERATING, Key.REMARK, Key.NOT_INHERITED] = ""
    off: Annotated[str | None, Key.PLAIN, Key.OPERATING, Key.NOT_INHERITED] = None
    paused: Annotated[str | None, Key.PLAIN, Key.OPERATING, Key.NOT_INHERITED] = None
    open_after: Annotated[OpenAfter | None, Key.PLAIN, Key.OPERATING, Key.SHOWN] = None
    probe_every: Annotated[Duration | None, Key.PLAIN, Key.OPERATING, Key.SHOWN] = None
    batch: Annotated[BatchSpec | None, Key.CUSTOM, Key.SHOWN] = None
    window: Annotated[
        OpeningHours | None, Key.CUSTOM, Key.OPERATING, Key.SHOWN, KeyName("window"), KeyName("except")
    ] = None
    do: Annotated[tuple[StepSpec, ...], Key.CUSTOM, Key.PLANNED] = ()
    id_header: Annotated[str | None, Key.PLAIN] = None
    expires: Annotated[Duration | None, Key.PLAIN, Key.PLANNED, Key.SHOWN, Key.FROM_POLICY] = None
    backlog: Annotated[TargetBacklog | None, Key.CUSTOM, Key.OPERATING, Key.SHOWN] = None
    dead_letters: Annotated[str | None, Key.CUSTOM, Key.OPERATING] = None  # the route that gets a copy of each
    copies_original: bool = False  # that copy is the message as it has entered its route
    accepts: Annotated[str | None, Key.PLAIN, Key.PLANNED, Key.SHOWN] = None
    """The contract of the sent body: the last step of `do` checks it."""
    acknowledged_within: Annotated[Duration | None, Key.PLAIN] = None
    ask_first: Annotated[AskFirst | None, Key.CUSTOM, Key.NOT_INHERITED] = None
    only_reads: Annotated[bool, Key.PLAIN, Key.NOT_INHERITED] = False
    safe_to_repeat: Annotated[bool | None, Key.PLAIN, Key.NOT_INHERITED] = None
    may_lose: Annotated[bool, Key.PLAIN] = False  # the user accepts that nothing confirms a delivery
    parks: ParkedWrites = ""  # after an unknown outcome, whatever the retry policy says

    @property
    def has_many_hosts(self) -> bool:
        """Whether its messages choose one of its `hosts`, so that it may serve many partners."""
        address = _VARIABLE.sub("variable", str(self.main_value))
        return bool(getattr(self.options, "hosts", ())) and _HOST_FROM_MESSAGE.match(address) is not None

    @property
    def keeps_order(self) -> bool:
        """Whether its deliveries have order keys."""
        return self.order_by is not None or self.overwrites is not None

    @property
    def orders_rows(self) -> bool:
        """Whether the rows of a split keep their order in each file that it appends to, without an `order_by`."""
        return self.appends_to_file and self.batch is None and not (self.keeps_order or self.is_unordered)

    @property
    def appends_to_file(self) -> bool:
        return self.component.heads is not None and self.component.heads(self.options)

    @property
    def sends_all_ready(self) -> bool:
        """Whether each worker of the lane sends all ready deliveries together, so that `concurrency` counts workers and
        not deliveries.
        """
        return "appends" in self.traits or ("confirms" in self.traits and self.has_default_concurrency)

    @property
    def takes_parts(self) -> bool:
        """Whether the target can get the rows of a split in parts of many, because no setting needs them one by one."""
        needs_each = (self.batch, self.limit, self.ask_first, self.acknowledged_within)
        if "rows" not in self.traits or any(setting is not None for setting in needs_each) or self.parks:
            return False
        if "confirms" in self.traits and not self.has_default_concurrency:  # it counts the unconfirmed messages
            return False
        if self.order_by is None:
            return self.overwrites is None or self.when_stuck == "skip"
        # A table writes the later rows of a part before a refused row could block them. An appended file stops there.
        can_block = self.component.heads is not None and self.when_stuck == "block"
        return self.order_by == "all" and (can_block or self.when_stuck == "skip") and "broker" not in self.traits

    @property
    def question_wait(self) -> Duration:
        """The time between an unknown outcome and the question of `ask_first`."""
        stated = None if self.ask_first is None else self.ask_first.after
        return Duration(max(MIN_DEFAULT_QUESTION_WAIT_S, 2 * self.timeout)) if stated is None else stated

    @property
    def is_safe_to_repeat(self) -> bool:
        """Whether a repeat does no harm, by its keys or by the options of the component."""
        if self.only_reads or self.safe_to_repeat:
            return True
        declared = self.component.safe_to_repeat
        return declared is not None and declared(self.options)

    @property
    def taken_fields(self) -> frozenset[str] | None:
        """The only fields of the body that the target uses besides those in its placeholders; None if it sends the
        whole body.
        """
        declared = self.component.takes_fields
        try:
            fields = None if declared is None else declared(self.options)
        except OptionError:  # the check of the target reports it
            return None
        return None if fields is None else frozenset(fields)

    @property
    def takes_body(self) -> bool:
        """Whether the target uses more of the body than the values of its placeholders."""
        return self.taken_fields != frozenset()

    @property
    def request_maps(self) -> tuple[str, ...]:
        """The map that makes the question of `ask_first`."""
        body = None if self.ask_first is None else self.ask_first.body
        return (body.name,) if isinstance(body, RequestMap) else ()

    @property
    def linked_targets(self) -> tuple[str, ...]:
        """The targets that get values of its deliveries: its members, and the one that answers its question."""
        return self.members if self.ask_first is None else (*self.members, self.ask_first.target)

    @property
    def members(self) -> tuple[str, ...]:
        """The member targets of a group target; () for any other target."""
        return self.target_names

    @property
    def responds(self) -> str:
        """Whether the target gives a response, as `Component.responds` declares it for these options; "" when that is
        unknown.
        """
        return "" if self.component.responds is None else self.component.responds(self.options)

    @property
    def joins_lines(self) -> bool:
        """Whether it writes several bodies one after the other, into a file or a batch."""
        return self.appends_to_file or (self.batch is not None and self.batch.form == "lines")
