"""Warns of the targets at which a release may overwrite a newer value without being stopped by the guard."""

import json
import sqlite3
from collections.abc import Collection, Sequence
from copy import copy
from typing import Final

from esb.admin.control_bus import ControlBus
from esb.admin.store.replay import Selected
from esb.config.route_graph import Edge, RouteGraph
from esb.config.sections.topics import is_shared, publications
from esb.config.ways import receivers_of, requests_of
from esb.engine.store.outbox.ages import age_reader
from esb.engine.store.outbox.newer_values import NewerValues

_RESPONSE: Final = "a response counts as a new value there, even if its request is old"
_DEAD_LETTER: Final = "a newly held item counts as a new value there, even if its message is old"
_WAYS: Final = """SELECT m.route, d.target, json_group_array(m.id) FROM delivery d JOIN message m ON m.id = d.message
WHERE d.id IN (SELECT value FROM json_each(?)) GROUP BY 1, 2"""
_ROUTES: Final = "SELECT DISTINCT route FROM message WHERE id IN (SELECT value FROM json_each(?))"


async def warn_of_ways(control: ControlBus, items: Sequence[Selected]) -> list[str]:
    """Returns a warning for each target at which a replay of these items may overwrite a newer value unchecked."""
    ways = UnguardedWays(control, NewerValues(control.config))
    await control.query(ways.add_messages, [item.row for item in items if item.is_message])
    await control.query(ways.add_deliveries, [item.row for item in items if not item.is_message])
    return ways.list_warnings()


class UnguardedWays:
    """Collects the targets at which one release may overwrite a newer value unchecked, each with the reason. Add the
    items before they are sent.
    """

    def __init__(self, control: ControlBus, guard: NewerValues) -> None:
        self._guard = guard
        self._config = guard.records.config
        self._graph = RouteGraph(self._config.routes)
        self._has_broker = control.config.bus.broker != "embedded"
        if control.bus is not None:  # the broker may come from the command line
            self._has_broker = control.bus.subscriptions.remote_topics is not None
        self._reasons: dict[str, str] = {}

    def list_warnings(self) -> list[str]:
        reasons = {self._config.names.shown("target", to): why for to, why in self._reasons.items()}
        return [f"a released message may overwrite a newer value at {to}: {why}" for to, why in reasons.items()]

    def add_messages(self, db: sqlite3.Connection, rows: Sequence[int]) -> None:
        """Notes the targets at which releasing these messages may overwrite a newer value unchecked. `rows` are their
        row IDs.
        """
        routes = [route for (route,) in db.execute(_ROUTES, (json.dumps(rows),))]
        reached = self._graph.reached(routes)
        asked = [name for route in reached for _, name in requests_of(route)]
        sure = [name for name, records in self._guard.records.targets.items() if records.is_named_by_key]
        unsure = {*asked, *self._list_behind(routes, "topic")}.difference(sure)
        reasons = dict.fromkeys(unsure, "esb cannot tell whether a later write has replaced it")
        reasons |= dict.fromkeys(self._list_behind(routes, "dead", "dead copy"), _DEAD_LETTER)
        reasons |= dict.fromkeys(self._list_behind(routes, "response"), _RESPONSE)
        self._add_passed(db, reasons, rows)
        self._add_shared_topics(routes)

    def add_deliveries(self, db: sqlite3.Connection, rows: Sequence[int]) -> None:
        """Notes the targets at which releasing these deliveries may overwrite a newer value indirectly, because their
        responses or failures enter other routes.
        """
        for route, target, messages in db.execute(_WAYS, (json.dumps(rows),)).fetchall():
            recipients = self._config.routes[route].recipients if route in self._config.routes else ()
            for to in recipients:
                for entered, reason in ((to.response, _RESPONSE), (to.dead_letters, _DEAD_LETTER)):
                    if entered and to.target == target:
                        behind = receivers_of(self._config, self._graph.reached([entered]))
                        self._add_passed(db, dict.fromkeys(behind, reason), json.loads(messages))
                        self._add_shared_topics([entered])

    def _list_behind(self, routes: Collection[str], *edges: Edge) -> list[str]:
        """Returns the targets, routes and topics downstream of these routes that a message reaches by passing from one
        route to another over one of these kinds of link.
        """
        over_edges = RouteGraph(self._config.routes, edges=edges)
        entered = [name for route in self._graph.paths(routes) for name in over_edges.following(route)]
        return receivers_of(self._config, self._graph.reached(entered))

    def _add_passed(self, db: sqlite3.Connection, reasons: dict[str, str], messages: Sequence[int]) -> None:
        """Records the warning in `reasons` for each target that overwrites records, and has got a later value than one
        of these messages.
        """
        guard = copy(self._guard)
        for target in self._guard.targets:
            if target in reasons and target not in self._reasons:
                guard.targets = [target]
                if guard.has_later(db, min(messages, key=age_reader(db))):
                    self._reasons[target] = reasons[target]

    def _add_shared_topics(self, routes: Collection[str]) -> None:
        reached = self._graph.paths(routes)
        for route, to, topic in publications(self._config):
            if self._has_broker and route.name in reached and is_shared(self._config, topic):
                self._reasons[to.name] = "subscribers on other buses take its event as new"
