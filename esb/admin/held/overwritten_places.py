"""Finds the records, such as table rows or files, that a failed message or delivery would overwrite at its targets if
it were retried.

With them esb recognises that later messages have made the held item obsolete. For a message only its keys are planned.
The guard of a release objects to all that may be outdated. Here a doubt has the opposite result: the records count as
unknown, and the item goes on waiting for a person.
"""

import asyncio
import sqlite3
import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from esb.config.route_graph import DETACHED_EDGES, RouteGraph
from esb.config.specs.routes import RouteSpec
from esb.config.ways import BY_STEPS, steps_of
from esb.dry_run.key_routes import reduce_to_keys
from esb.dry_run.replan import Replanner, ReplanResult, open_replanner
from esb.engine.bus import Bus
from esb.engine.routing.compiled_route import Placeholder, iter_placeholders
from esb.engine.staged.resume import stored_message
from esb.engine.store.outbox.ages import Age
from esb.engine.store.outbox.record_keys import NEEDS_STEPS, RecordKeys, Write
from esb.engine.store.records import StoredDelivery
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import ConfigError, EsbError, MessageError
from esb.message.csv.joined_rows import ANY_KEY

MAX_WRITES: Final = 100_000
"""A held message with more keys is left to a person."""


class HeldMessage(NamedTuple):
    """A failed message that waits for an operator, with its place in the order of arrival (`age`). It is the input for
    finding the records that it would overwrite.

    `served` has the target and the number of each delivery that the message has got in spite of its failure.
    """

    stored: OpenMessage
    age: Age
    served: Collection[tuple[str, int]]


class OverwrittenPlaces:
    """Finds the records, such as table rows or files, that failed deliveries and messages would overwrite if they were
    retried with the running configuration.

    `keys` has the targets at which a write replaces the one before, and `routes` the routes whose held messages can
    become outdated.
    """

    def __init__(self, bus: Bus) -> None:
        config = self.config = bus.config
        self._bus = bus
        self._planners = bus.planners.all()
        self._graph = RouteGraph(config.routes, without=DETACHED_EDGES)  # `_only_delivers` excludes publishers
        self.records = RecordKeys(config)
        self.keys = {name: records for name, records in self.records.targets.items() if records.is_certain}
        self.routes = [
            name
            for name, planner in self._planners.items()
            if planner.route.targets & self.keys.keys() and all(map(self._only_delivers, self._graph.reached([name])))
        ]
        self._setting_routes = {
            name for name in self.routes if any(map(self._sets_fields, self._graph.reached([name])))
        }

    def _sets_fields(self, spec: RouteSpec) -> bool:
        """Whether a step of the route may add a field to the body.

        The dry run that finds a message's record keys skips steps, and would lack that field. The steps for a copy or a
        request do not change the message.
        """
        steps = steps_of(spec, self.config.targets, without=BY_STEPS)
        return any(path.startswith("body") for step in steps for path in step.effect.sets)

    def _list_placeholders(self, target: str) -> Iterable[Placeholder]:
        return iter_placeholders(self.config.targets[target].options, self._bus.services.environment)

    def _only_delivers(self, spec: RouteSpec) -> bool:
        """Whether a route has no side effects besides its deliveries: no wire tap, writing request, published event or
        route for responses.
        """
        planner = self._planners.get(spec.name)
        if planner is None or planner.route.taps:
            return False
        writes = any(to.may_change for step in planner.route.steps for to in step.request_targets.values())
        return not writes and not any(to.topic or to.response for to in spec.recipients)

    def of_delivery(self, db: sqlite3.Connection, delivery: StoredDelivery, age: Age) -> list[Write]:
        """Returns the records, such as table rows, that a stored delivery overwrites at its target.

        A record gets the wildcard ANY_KEY as its key, unless a later write with its key would surely replace it.
        """
        return _without_doubts(self.records.of_delivery(db, delivery, age), delivery.target, age)

    def _list_writes(
        self, target: str, values: Mapping[str, str], body: bytes, age: Age, *, is_list: bool
    ) -> list[Write]:
        return _without_doubts(self.records.of_output(target, values, body, age, is_list=is_list), target, age)

    async def of_messages(self, route: str, messages: Sequence[HeldMessage]) -> dict[int, set[Write]]:
        """Finds by a dry run which records the held messages of one route would overwrite at their targets.

        Returns them by the row of each message. An empty set means that they are not known.
        """
        bus = self._bus
        found = dict[int, set[Write]]()
        reached = self._graph.reached([route])
        if any(step.component.stateful for spec in reached for step in spec.do):  # any other would be one of a group
            messages = [item for item in messages if item.stored.made == "gathered"]
        unplanned = await asyncio.to_thread(self._without_bodies, route, messages)
        if not self.config.routes[route].cases:
            found = {it.stored.row: unplanned[it.stored.row] for it in messages if it.stored.made != "part"}
        for to_all in (False, True):
            if left := [item for item in messages if not found.get(item.stored.row)]:
                config = reduce_to_keys(self.config, reached, to_all=to_all)
                with suppress(ConfigError):  # a step may insist on one that was left out
                    async with open_replanner(config, bus.registry, bus.clock, bus.watchdog) as replanner:
                        found |= await asyncio.to_thread(self._plan_all, replanner, left)
        return {row: found.get(row) or writes for row, writes in unplanned.items()}

    def _without_bodies(self, route: str, messages: Sequence[HeldMessage]) -> dict[int, set[Write]]:
        """Finds what held messages would overwrite at their targets, where that is known without reading their bodies:
        a whole table, or a file of a fixed name.
        """
        planner = self._planners[route]
        found = dict[int, set[Write]]()
        targets = {to.name for spec in self._graph.reached([route]) for to in spec.recipients if to.route is None}
        placeholders = (item for name in targets & self.keys.keys() for item in self._list_placeholders(name))
        plain = [item for item in placeholders if not NEEDS_STEPS.search(item.program.text)]
        for stored, age, _ in messages:
            values = {}
            with suppress(MessageError):
                values = {item.key: item.fill(planner.scope(stored_message(stored, b""))) for item in plain}
            each = [self._list_writes(name, values, b"", (*age, sys.maxsize), is_list=True) for name in targets]
            writes = {write for some in each for write in some}
            found[stored.row] = writes if are_known(writes) else set()
        return found

    def _plan_all(self, replanner: Replanner, messages: Sequence[HeldMessage]) -> dict[int, set[Write]]:
        return {item.stored.row: self._plan(replanner, item) for item in messages}

    def _plan(self, replanner: Replanner, message: HeldMessage) -> set[Write]:
        writes = set[Write]()
        age = (*message.age, sys.maxsize)  # its own parts are not newer

        def add(result: ReplanResult) -> bool:
            for plan in result.with_inner():
                if plan.cut or plan.code or plan.state not in ("open", "done", "split", "dropped"):
                    return False
                is_own = plan.uid == message.stored.uid
                is_list = not is_own and plan.route == message.stored.route and message.stored.made != "part"
                for new in plan.deliveries:
                    if not (is_own and new.target not in self.keys and (new.target, new.nr) in message.served):
                        found = self._list_writes(new.target, new.values, plan.content(new), age, is_list=is_list)
                        is_partial = new.target in self.keys and self.keys[new.target].has_columns
                        route = plan.route if is_partial and message.stored.route in self._setting_routes else ""
                        writes.update(it._replace(age=age, route=route) for it in found)
            return len(writes) <= MAX_WRITES

        with suppress(KeyError, OSError, EsbError):
            if add(replanner.plan(message.stored, each=add)) and are_known(writes):
                return writes
        return set()


def are_known(writes: Collection[Write]) -> bool:
    """Whether a message or delivery changes at least one record, and all its records are identified by a key or by
    their list. Only then can later data be shown to replace them.
    """
    return bool(writes) and all(write.key != ANY_KEY or write.scope != ANY_KEY for write in writes)


def _without_doubts(writes: Sequence[Write], target: str, age: Age) -> list[Write]:
    """Replaces each key that does not surely identify a record at the target by the wildcard ANY_KEY, and returns these
    writes.

    It also drops their row contents, because the writes stay in memory for as long as their message or delivery is
    held.
    """
    kept = [write._replace(key=write.key if write.detail else ANY_KEY, row=b"") for write in writes]
    return kept or [Write(target, ANY_KEY, age)]
