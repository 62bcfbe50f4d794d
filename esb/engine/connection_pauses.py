"""Pauses all sources, targets and lookups that use a `[connection]` section.

Each of them keeps the pause of its connection apart from its own pause, so that ending one does not end the other.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from esb.clock import Clock, sleep_or_event
from esb.config.model import Config
from esb.config.specs.components import Place
from esb.config.tools.row_changes import compare_template_rows
from esb.engine.delivery.connection_switch import ConnectionPause
from esb.engine.delivery.flow_control import BY_TIME
from esb.engine.delivery.lane import Lane
from esb.engine.ingress.source_runner import SourceState
from esb.engine.peers import CONNECTION_PREFIX, GroupNotice
from esb.engine.store.pause_table import past_pauses
from esb.engine.store.store import Store

log = logging.getLogger("esb.runtime")


def connections_by_use(config: Config) -> dict[Place, str]:
    """The name of the connection, by the place of each source, target and lookup that has one."""
    return {place: name for name, spec in config.connections.items() for place in spec.uses}


class ConnectionPauses:
    """Keeps the pauses of `[connection]` sections, and applies them to the lanes and sources that use these.

    `lanes` and `sources` are shared with the bus.
    """

    def __init__(
        self, config: Config, store: Store, clock: Clock, lanes: Mapping[str, Lane], sources: Sequence[SourceState]
    ) -> None:
        self._names = connections_by_use(config)
        self._store = store
        self._clock = clock
        self._lanes = lanes
        self._sources = sources
        self._pauses: dict[str, ConnectionPause] = {}
        self._changed = asyncio.Event()

    def find(self, place: Place) -> ConnectionPause | None:
        """The pause that stops the source, target or lookup at this place."""
        return self._pauses.get(self._names.get(place, ""))

    async def restore_past(self) -> None:
        """Gives each lane the past pauses of its connection, so that they do not count towards the age of a
        delivery.
        """
        past = await self._store.query(past_pauses, scope="connection")
        for lane in self._lanes.values():
            lane.flow.switch.past = past.get(self._names.get(lane.spec.place, ""), [])

    def pause(self, name: str, reason: str, *, until: float | None, by: str, since: float | None = None) -> None:
        since = since or self._clock.now()
        self._pauses[name] = ConnectionPause(name=name, reason=reason, until=until, by=by, since=since)
        self._switch_uses(self._lanes)

    def resume(self, name: str) -> None:
        self._pauses.pop(name, None)
        self._switch_uses(self._lanes)

    def _follow_renames(self, before: Config, config: Config) -> None:
        """Moves the pause of each renamed row to its present name, because a connection has no stored one."""
        if self._pauses.keys() <= config.connections.keys():
            return
        renames = {row.was: row.name for row in config.rows.values()}
        renames |= {change.sides[0].name: change.name for change in compare_template_rows(before, config)}
        for old in self._pauses.keys() - config.connections.keys():
            if (new := renames.get(old, "")) in config.connections:
                pause = replace(self._pauses.pop(old), name=new)
                self._pauses[new] = pause
                self._store.pauses.set_pause("connection", new, reason=pause.reason, until=pause.until, by=pause.by)
                self._store.pauses.clear_pause("connection", old, by="rename")

    def apply_config(self, before: Config, config: Config, new_lanes: Mapping[str, Lane]) -> None:
        """Applies the pauses to the sources and lanes of a new configuration.

        The lanes that end stay as they are, so that none opens its adapter again.
        """
        self._names = connections_by_use(config)
        self._follow_renames(before, config)
        kept = {name: lane for name, lane in self._lanes.items() if name in config.targets}
        self._switch_uses({**kept, **new_lanes})

    def apply_notice(self, notice: GroupNotice) -> None:
        """Applies and saves a pause or a resume of a connection that another worker or node has announced.

        It also does so for a connection that this process gets only with a later configuration.
        """
        name = notice.name.removeprefix(CONNECTION_PREFIX)
        if notice.on and (notice.until is None or notice.until > self._clock.now()):
            self._store.pauses.set_pause("connection", name, reason=notice.reason, until=notice.until, by=notice.by)
            self.pause(name, notice.reason, until=notice.until, by=notice.by)
        elif name in self._pauses:
            self._end(name, by=notice.by)

    async def run(self) -> None:
        """Ends each pause at its time. Runs until cancelled."""
        while True:
            self._changed.clear()
            ends = [(pause.until, name) for name, pause in self._pauses.items() if pause.until is not None]
            if not ends:
                await self._changed.wait()
                continue
            until, name = min(ends)
            if until > self._clock.now():
                await sleep_or_event(self._clock, until - self._clock.now(), self._changed)
            else:
                log.info("the pause of connection %s has ended", name)
                self._end(name, by=BY_TIME)

    def _end(self, name: str, *, by: str) -> None:
        self._store.pauses.clear_pause("connection", name, by=by)
        self.resume(name)

    def _switch_uses(self, lanes: Mapping[str, Lane]) -> None:
        """Pauses or resumes these lanes and all sources, each according to the state of its connection."""
        for lane in lanes.values():
            lane.flow.switch.set(self.find(lane.spec.place), self._clock.now())
        for state in self._sources:
            state.set_connection_pause(self.find(state.spec.place))
        self._changed.set()
