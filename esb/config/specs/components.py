"""Components with their options and places in the configuration: the common part, sources, steps and connections."""

import math
from collections.abc import Iterable, Mapping
from datetime import date
from functools import cached_property
from pathlib import Path
from typing import Annotated, Any, Literal

from msgspec import Struct

from esb.config.policies.opening_hours import OpeningHours
from esb.config.specs.fingerprints import Marks, compute_digest, stated_fields
from esb.config.specs.key_facts import Key, KeyName
from esb.errors import OptionError
from esb.message.part_names import NO_NAMES, Names
from esb.plugin.component import BusOption, Component, Trait
from esb.plugin.declarations.effects import UNKNOWN_EFFECT, StepEffect
from esb.plugin.declarations.location import Location
from esb.plugin.option_types import Duration, Rate, Template
from esb.plugin.remote_steps import Promise
from esb.plugin.sources import Version, dated_version

Place = tuple[str | int, ...]
"""The path of a value in the configuration: `("route", "orders", "cases", 0, "when")`."""


class OutcomeSpec(Struct, frozen=True):
    """The outcome of a message that goes to no target: the value of `unmatched` or `bad`, or the end of a case.
    In a short form such as "park" esb fills in the `reason`. `status` is for reply only."""

    kind: Literal["quarantine", "park", "dead", "drop", "reply", "note", "false"]
    reason: str = ""
    status: int = 422


class ReplySpec(Struct, frozen=True):
    """When and with what the sender is answered: `"202 after stored" | "200 after delivered" | "200 after
    delivered:TARGET" | "from:TARGET"`."""

    kind: Literal["stored", "delivered", "from"] = "stored"
    status: int = 202
    target: str | None = None
    timeout: float = 30.0
    late: Literal["expire", "deliver"] = "expire"
    headers: tuple[tuple[str, str], ...] = ()
    """The name and the template of each header that the source adds to its response."""

    @property
    def text(self) -> str:
        """The short form, as in the configuration."""
        when = self.kind if self.target is None else f"{self.kind}:{self.target}"
        return when if self.kind == "from" else f"{self.status} after {when}"


class ComponentSpec(Struct, frozen=True, kw_only=True):
    """A component with its options at one place of the configuration. `folder` is the folder of the file that holds
    the place, counted from the main file's folder, or None for that folder itself (`Config.folder_of`)."""

    component: Component[Any]
    options: Any
    place: Place
    folder: Path | None = None
    names: Names = NO_NAMES  # of the renamed targets and routes in its options

    @property
    def main_value(self) -> Any:
        """The value beside the component's key. It is empty for a target that the bus makes for itself."""
        return getattr(self.options, self.component.main) if self.component.main else ""

    @property
    def source_fields(self) -> frozenset[str] | None:
        """The fields of `source` that the component declares to set; None when it declares nothing, or its options are
        invalid.
        """
        try:
            declared = self.component.source_fields
            return None if declared is None else frozenset(declared(self.options))
        except OptionError:
            return None

    @property
    def traits(self) -> frozenset[Trait]:
        return frozenset(() if self.component.traits is None else self.component.traits(self.options))

    def place_in(self, name: str) -> Place:
        """Returns a key that identifies one use of a step that several routes or targets share: the component's place
        in the configuration, prefixed with the route or target with which `name`, a `Context.name`, begins.
        """
        return (*name.split(".")[:2], *self.place)

    def option_place(self, path: Place) -> Place:
        """The place of the value at this path of its options."""
        return (*self.place, self.component.name if path[0] == self.component.main else path[0], *path[1:])

    def error_place(self, option: str) -> Place:
        """The place that an OptionError names: `tls.ca` is a nested key, `certificate.1` an item of a list, and "" the
        main option."""
        path = [int(part) if part.isdecimal() else part for part in option.split(".") if part]
        return self.option_place(tuple(path) or (self.component.main,))

    def option(self, name: BusOption, default: Any = None) -> Any:
        """Returns an option that the bus itself reads, or the default if this component has no such option."""
        return getattr(self.options, name, default)

    @property
    def target_names(self) -> tuple[str, ...]:
        """The stored names of the targets in its options."""
        if self.component.targets is None:
            return ()
        return tuple(self.names.stored("target", name) for name in self.component.targets(self.options))


class SourceSpec(ComponentSpec, frozen=True, kw_only=True, dict=True):
    """One item of `from` that is a component. `{ route = true }` is no SourceSpec: see `RouteSpec.from_route`."""

    once: Annotated[Template | None, Key.CUSTOM] = None
    reply: Annotated[ReplySpec, Key.CUSTOM] = ReplySpec()
    every: Annotated[Duration | None, Key.PLAIN, Key.OPERATING] = None
    auth: Annotated[str | None, Key.CUSTOM, Key.OPERATING] = None
    is_open: Annotated[bool, Key.PLAIN, KeyName("open")] = False  # other machines may send without a login
    may_lose: Annotated[bool, Key.PLAIN] = False  # the user accepts that nothing confirms a message
    placement: Annotated[str | None, Key.CUSTOM, Key.OPERATING] = None
    is_sole_reader: bool = False  # of a queue whose messages lead to an order
    window: Annotated[OpeningHours | None, Key.CUSTOM, Key.OPERATING, KeyName("window"), KeyName("except")] = None
    node: Annotated[str | None, Key.PLAIN, Key.OPERATING] = None  # the name of the node that runs it
    name: Annotated[str | None, Key.CUSTOM] = None  # of a subscription, whose position is stored under it
    is_named_after_route: bool = False  # a subscription or a timer without a name of its own
    sender: Annotated[str, Key.PLAIN] = ""  # the address that gets digests of quarantined messages
    digest: Annotated[Duration, Key.PLAIN] = Duration(86400)
    limit: Annotated[Rate | None, Key.CUSTOM, Key.OPERATING] = None  # of each caller
    burst: int | None = None
    quota: Annotated[Rate | None, Key.CUSTOM, Key.OPERATING] = None
    deprecated: Annotated[date | None, Key.CUSTOM] = None
    sunset: Annotated[date | None, Key.CUSTOM] = None
    successor: Annotated[str, Key.CUSTOM] = ""  # the address that replaces this one

    @property
    def properties(self) -> Mapping[str, str]:
        """The field of `source` that holds each broker property of a message, by its role, such as `reply_to` or
        `expiration`.
        """
        return {} if self.component.properties is None else self.component.properties(self.options)

    @property
    def locations(self) -> tuple[Location, ...]:
        """The locations that it declares to read."""
        return () if self.component.locations is None else tuple(self.component.locations(self.options))

    @cached_property
    def marks(self) -> Marks:
        """The fingerprints by which the register recognises this source after a change of the configuration."""
        kind = self.component.name
        address = (kind, self.name or (self.main_value, self.locations))
        options = (kind, self.name, self.options, self.auth)
        other_options = stated_fields(self.options)
        other_options.pop(self.component.main, None)
        return Marks(
            kind,
            settings=compute_digest((options, self.every, self.node)),
            options=compute_digest(options),
            address=compute_digest(address),
            other_options=compute_digest((kind, self.name, other_options)),
        )

    @property
    def runs_on_one_node(self) -> bool:
        """Whether only one node of a group runs it."""
        alone = self.component.single_node
        if self.placement is None and alone is not None and alone(self.options):
            return True
        return self.is_sole_reader or (self.placement or self.component.placement) == "one node"

    @property
    def has_shared_position(self) -> bool:
        """Whether the source has one reading position for the whole group of nodes. The broker of a source with `seek`
        keeps that itself.
        """
        is_pinned = self.node is not None and self.component.position is not None
        return (self.runs_on_one_node or is_pinned) and self.component.seek is None

    @property
    def rereads(self) -> bool | None:
        """Whether the component declares that it would read its input again without its stored position; None if it
        declares nothing.
        """
        declared = self.component.rereads
        return None if declared is None else bool(declared(self.options))

    @property
    def may_reread(self) -> bool:
        """Whether only its stored position may keep the source from reading its input again. That is assumed of another
        author's plugin that declares nothing.
        """
        return not self.component.trusted if self.rereads is None else self.rereads

    @property
    def version(self) -> Version | None:
        """The days of the source's deprecation and sunset, as senders are told; None when it has neither."""
        return dated_version("", self.deprecated, self.sunset) if self.deprecated or self.sunset else None

    @property
    def limit_policies(self) -> tuple[str, ...]:
        """The source's rate limit and quota as items of the header `RateLimit-Policy`, which has whole numbers only."""
        policies = []
        for name, rate in (("rate", self.limit), ("day", self.quota)):
            if rate is not None:
                count = max(1, int(rate.count))
                policies.append(f'"{name}";q={count};w={math.ceil(rate.seconds * count / rate.count)}')
        return tuple(policies)

    @property
    def reset_keys(self) -> dict[str, str]:
        """The names of the values that a reset of its position takes, each with its explanation."""
        list_keys = self.component.reset_keys
        return {} if list_keys is None else dict(list_keys(self.options))

    @property
    def has_lag(self) -> bool:
        """Whether the source can ask its broker for its lag."""
        knows = self.component.knows_lag
        return self.component.lag is not None and (knows is None or knows(self.options))


class StepSpec(ComponentSpec, frozen=True, kw_only=True):
    """One step. `callees` are the targets and routes (as `route:NAME`) that it sends requests to. `inner` are the
    lists of steps within it. `codec_traits` are the traits of the format that it reads or writes."""

    condition: Annotated[str | None, Key.CUSTOM, KeyName("if")] = None  # CEL
    bad: Annotated[OutcomeSpec | None, Key.CUSTOM] = None
    note: Annotated[str, Key.CUSTOM, Key.REMARK] = ""
    callees: tuple[str, ...] = ()
    inner: tuple[tuple[StepSpec, ...], ...] = ()
    codec_traits: frozenset[Trait] = frozenset()
    added_fields: frozenset[str] = frozenset()  # of `source`, by the step or by the format that it reads
    request_maps: tuple[str, ...] = ()  # the maps that make its requests
    promises: Mapping[str, Promise] = {}  # that hold for all its requests to a target
    described_by: Mapping[str, tuple[Place, ...]] = {}  # the sources and targets that give its `Context.schemas`
    single_fields: frozenset[str] | None = None  # see `Context`
    text_fields: frozenset[str] | None = None  # see `Context`

    @property
    def maps(self) -> tuple[str, ...]:
        """The maps that it applies, to the body or for a request."""
        name = self.effect.map
        return self.request_maps if name is None else (name, *self.request_maps)

    @property
    def effect(self) -> StepEffect:
        return UNKNOWN_EFFECT if self.component.effect is None else self.component.effect(self.options)


def describe_steps(steps: Iterable[StepSpec]) -> list[Any]:
    """Returns a value that is equal for lists of steps that do the same, wherever they are written."""
    return [(step.component.name, step.options, step.condition) for step in steps]


class ConnectionSpec(Struct, frozen=True):
    """One `[connection.NAME]`. `address` is as written, and may have a login. `uses` has the `place` of each source,
    target and lookup that names it."""

    adapter: str
    address: str
    about: str
    uses: tuple[Place, ...]
    pool_size: int | None = None
