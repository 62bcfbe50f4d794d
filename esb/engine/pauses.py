"""Targets and routes that an operator, the configuration or the bus has paused. Pauses survive a restart."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

from esb.config.model import Config
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.engine.connection_pauses import ConnectionPauses
from esb.engine.delivery.flow_control import BY_TIME, Pause
from esb.engine.delivery.lane import Lane
from esb.engine.ingress.source_runner import SourceState
from esb.engine.peers import GroupNotice, PauseStore, Peers
from esb.engine.register.saved_positions import LEFT_BEHIND
from esb.engine.routing.component_services import BusServices
from esb.engine.store import crash_history, restored_copy
from esb.engine.store.pause_table import past_pauses, read_pauses
from esb.engine.store.records import StoredPause
from esb.engine.store.sqlite.inflight_journal import mark_route
from esb.engine.store.store import Store
from esb.errors import Closing, StoreError
from esb.message.causes import Cause
from esb.remedies import ACCEPT_TIME, RESUME_BUS, with_commands

LAST_WORDS_FILE = "ended-for"
"""The file in the store's folder that names the target or route for which the watchdog ended the process."""

log = logging.getLogger("esb.runtime")

_CONFIRM_CLOCK = "Nothing expires or is deleted for now. If the time is right, accept it"
BEFORE_ALL = 1.0
"""A time before all others."""

PauseState = tuple[str | None, float | None]
"""The reason and the end of a pause. None for a part that runs, or a pause without an end."""


async def _wait_for_commit(writes: Sequence[object], result: str) -> None:
    """Waits for the futures that a PauseStore has returned."""
    try:
        for write in filter(asyncio.isfuture, writes):
            await asyncio.shield(write)
    except StoreError as error:
        raise StoreError(f"{result}, but only until the next start: {error}", code=error.code) from error


def _name_as_suspect(scope: str, name: str) -> int | str:
    return mark_route(name) if scope == "route" else name


def record_hang(folder: Path, owner: str, seconds: float) -> None:
    """Saves which target or route has blocked the process, which is about to be ended: the next start pauses it.
    The watchdog's thread calls this while nothing else runs."""
    with (folder / LAST_WORDS_FILE).open("w") as file:
        file.write(f"{owner}\n{seconds:.0f}")
        file.flush()
        os.fsync(file.fileno())


class Pauses:
    """Pauses and resumes the targets, routes and connections of one bus, and saves these pauses.

    `lanes` and `sources` are shared with the bus, and are filled later. `peers` saves a pause, and sends it to the
    group where there is one.
    """

    def __init__(
        self,
        store: Store,
        services: BusServices,
        peers: Peers,
        lanes: Mapping[str, Lane],
        sources: Sequence[SourceState],
        accept_moves: Callable[[str, str], None],
    ) -> None:
        self.peers = peers
        self._accept_moves = accept_moves
        self._config = services.config
        self._store = store
        self._services = services
        self._lanes = lanes
        self._sources = sources
        self._stored: dict[tuple[str, str], StoredPause] = {}
        self._restored: set[tuple[str, str]] = set()
        self._started = services.clock.now()
        self.clock_problem = ""
        self.connections = ConnectionPauses(self._config, store, services.clock, lanes, sources)

    async def _pause_after_hang(self) -> None:
        """Pauses the target or route for which the last process was ended."""
        place = self._store.folder / LAST_WORDS_FILE
        if not place.exists():
            return
        owner, _, seconds = place.read_text().partition("\n")
        scope, _, name = owner.partition(" ")
        reason = f"its code ran for {seconds} s and could not be stopped, so the process was ended"
        await self._pause_culprit(scope, name, reason)
        place.unlink()

    async def _pause_after_crashes(self) -> None:
        """Pauses the routes and targets whose changing messages keep crashing the process (R15)."""
        culprits = await self._store.read(crash_history.find_culprits, self._started)
        for scope, name in self._active_parts():
            crashes = culprits.get((scope, _name_as_suspect(scope, name)))
            if crashes is not None:
                reason = f"M295 the process died {crashes} times in a row with different messages of this {scope}"
                await self._pause_culprit(scope, name, reason)

    async def _pause_culprit(self, scope: str, name: str, reason: str) -> None:
        """Pauses a route or a target that has ended the process, until an operator resumes it."""
        log.error("%s %s is paused: %s", scope, name, reason, extra={"component": f"{scope} {name}"})
        await self._store.pauses.set_pause(scope, name, reason=reason, by="bus")
        await self._store.write(partial(crash_history.forget_culprit, scope=scope, name=_name_as_suspect(scope, name)))

    async def restore(self) -> None:
        """Applies the pauses of the configuration and of the last run. Call it before anything starts."""
        await self._pause_after_hang()
        await self._pause_after_crashes()
        await self.connections.restore_past()
        past = await self._store.query(past_pauses)
        for lane in self._lanes.values():
            lane.flow.restore_pauses(past.get(lane.name, ()))
            if lane.spec.paused is not None:
                lane.flow.stop(Pause(lane.spec.paused, by="table"))
        await self._store.write(partial(restored_copy.pause_each, things=self._active_parts()))
        for stored in await self._store.read(read_pauses):
            self._note_restored(stored)
            if stored.scope == "clock":
                self.clock_problem = stored.reason
            elif stored.scope == "route":
                self._stored[stored.scope, stored.name] = stored
            elif stored.scope == "connection":
                self.connections.pause(stored.name, stored.reason, until=stored.until, by=stored.by, since=BEFORE_ALL)
            elif stored.name in self._lanes:
                self._pause_lane(self._lanes[stored.name], stored)
        self.connections.apply_config(self._config, self._config, {})  # a row may have been renamed meanwhile

    def _active_parts(self) -> Sequence[tuple[str, str]]:
        """All targets and routes that the configuration does not pause."""
        targets = [("target", lane.name) for lane in self._lanes.values() if not (lane.spec.off or lane.spec.paused)]
        routes = self._config.routes.values()
        return [*targets, *(("route", item.name) for item in routes if item.sources and not (item.off or item.paused))]

    def _note_restored(self, stored: StoredPause) -> None:
        """Records a pause that a restore from a backup has caused, and reports it in the status.

        Deliveries may repeat after a restore, so everything is paused until an operator resumes it.
        """
        if stored.by == restored_copy.RESTORE_ACTOR:
            self._restored.add((stored.scope, stored.name))
            reason = stored.reason + restored_copy.UNTIL_RESUMED
            self._services.health("restore", "degraded", reason, remedies=[RESUME_BUS.of()])

    def _pause_lane(self, lane: Lane, stored: StoredPause | GroupNotice, since: float | None = BEFORE_ALL) -> None:
        """Pauses a lane. The time of a pause before a restart is not known, so that no delivery that waited may expire
        by its age."""
        policy = self._config.retry[lane.spec.retry]
        probe = lane.flow.probe_interval(stored.cause, policy) if stored.until and stored.by == "bus" else None
        lane.flow.stop(Pause(stored.reason, stored.until, probe, stored.by, since=since, cause=stored.cause))

    def for_source(self, route: RouteSpec) -> PauseState:
        """The pause with which a source of this route starts."""
        stored = self._stored.get(("route", route.name))
        if route.off is not None or stored is None:
            return route.off or route.paused, None
        return stored.reason, stored.until

    def with_replaced_pause(self, route: str, reason: str) -> str:
        """Returns the reason for a new pause of a route, extended by the operator's pause that it replaces, if any.

        The operator must see both reasons, because one resume ends both pauses.
        """
        earlier = self._stored.get(("route", route))
        if earlier is None or earlier.by == "bus":
            return reason
        return f'{earlier.by or "an operator"} had already paused it ("{earlier.reason}"). Also, {reason}'

    async def pause_changed_route(self, route: str, reason: str, cause: Cause) -> None:
        """Pauses a route before its new or changed sources open, also if the disk is full."""
        self._stored["route", route] = StoredPause("route", route, reason, None, "bus", cause)
        self._set_route_pause(route, reason, None)
        with suppress(StoreError):
            await self._store.pauses.set_pause("route", route, reason=reason, by="bus", cause=cause)

    @asynccontextmanager
    async def undoing_on_failure(self) -> AsyncIterator[None]:
        """Undoes each `pause_changed_route` of the block if the block raises an error, so that the old sources
        continue.
        """
        stored = dict(self._stored)
        states = {state.route.name: (state.paused, state.paused_until) for state in self._sources}
        try:
            yield
        except Exception:
            for key, pause in list(self._stored.items()):
                if pause != stored.get(key):
                    await self._undo_pause(pause, stored.get(key), states.get(pause.name, (None, None)))
            self._stored = stored
            raise

    async def _undo_pause(self, pause: StoredPause, earlier: StoredPause | None, state: PauseState) -> None:
        """Puts a route's pause back to its `earlier` state, unless an operator has paused or resumed the route
        meanwhile.
        """
        route = pause.name
        if any(source.paused == pause.reason for source in self._sources if source.route.name == route):
            self._set_route_pause(route, *state)
        with suppress(StoreError):
            if pause not in await self._store.read(read_pauses):
                return
            if earlier is None:
                await self._store.pauses.clear_pause("route", route, by="bus")
            else:
                await self._store.pauses.set_pause(
                    "route", route, reason=earlier.reason, until=earlier.until, by=earlier.by, cause=earlier.cause
                )

    async def reload(self) -> None:
        """Reads the pauses again: a reload may bring back a target or a route that was paused."""
        self._stored = {(stored.scope, stored.name): stored for stored in await self._store.read(read_pauses)}

    def apply_config(self, config: Config, lanes: Mapping[str, Lane]) -> None:
        """Applies a new configuration with its new lanes. Pauses by an operator or by the bus stay; pauses of the
        configuration change with it."""
        before, self._config = self._config, config
        for name, lane in lanes.items():
            old = self._lanes.get(name)
            if old is not None:
                lane.flow.take_over(old.flow)
            elif ("target", name) in self._stored:
                self._pause_lane(lane, self._stored["target", name])
            lane.settings.expiry_suspended = bool(self.clock_problem)
        self.connections.apply_config(before, config, lanes)
        for name, lane in {**self._lanes, **lanes}.items():
            known = before.targets.get(name)
            spec = config.targets.get(name)
            reason = None if known is None else known.paused
            if spec is None or spec.paused == reason:
                continue
            if spec.paused is not None and lane.flow.pause is None:
                lane.flow.stop(Pause(spec.paused, by="table"))
            elif lane.flow.pause is not None and lane.flow.pause.by == "table":
                lane.flow.resume()

    def after_reload(self, route: RouteSpec, before: RouteSpec | None, state: SourceState | None) -> PauseState:
        """Returns the reason and the end of the pause that a route's source has after a reload of the configuration."""
        if before is None or state is None:
            return self.for_source(route)
        old_reason = before.off or before.paused
        new_reason = route.off or route.paused
        by_config = bool(before.off) or ("route", route.name) not in self._stored
        by_config = by_config and state.paused == old_reason
        if old_reason == new_reason or (state.paused and not by_config):
            return state.paused, state.paused_until
        stored = self._stored.get(("route", route.name))
        if stored is not None and stored.cause == LEFT_BEHIND:  # its sources have changed while it was off
            return self.for_source(route)
        return new_reason, None

    async def pause(self, scope: str, name: str, reason: str, *, until: float | None = None, by: str = "") -> None:
        """Pauses a target, a route or a connection until `resume` or that time. Returns when the pause is on disk.
        Raises StoreError when it is in force but not saved."""
        write = self.peers.set_pause(scope, name, reason=reason, until=until, by=by)
        if scope == "target":
            self._lanes[name].flow.stop(Pause(reason, until, None, by))
        elif scope == "connection":
            self.connections.pause(name, reason, until=until, by=by)
        else:
            self._set_route_pause(name, reason, until)
        extra = {"component": f"{scope}.{name}", "event": "operator.paused"}
        log.info("%s is paused by %s: %s", self._describe(scope, name), by or "an operator", reason, extra=extra)
        await _wait_for_commit([write], "paused")

    async def resume(self, scope: str, name: str, *, by: str = "") -> None:
        """Ends a pause. Scope "clock" accepts a jump of the clock, scope "bus" ends all pauses of a restore.
        Returns and raises as `pause` does."""
        writes = []
        if scope == "bus":
            for held in sorted(self._restored):
                writes.append(self._resume(*held, by=by, pause_store=self._store.pauses))
                if (notice := self.peers.active_notice(*held)) is not None:
                    self.apply_notice(notice)
        else:
            self._accept_moves_unless_paused(scope, name)
            writes.append(self._resume(scope, name, by=by, pause_store=self.peers))
        extra = {"component": f"{scope}.{name}", "event": "operator.resumed"}
        log.info("%s is resumed by %s", self._describe(scope, name), by or "an operator", extra=extra)
        await _wait_for_commit(writes, "resumed")

    def _describe(self, scope: str, name: str) -> str:
        return self._config.names.in_text(f"{scope} {name}".rstrip())

    def refuse_after_restore(self, route: str) -> None:
        """Refuses a message, by raising Closing, while its route is paused after a restore from a backup. A route
        without a source refuses while the restore pauses anything.
        """
        if ("route", route) in self._restored or (self._restored and not self._config.routes[route].sources):
            reason = f"route {route} is paused after a restore. It accepts nothing until you resume the bus"
            raise Closing(reason).with_remedies(RESUME_BUS.of())

    def _resume(self, scope: str, name: str, *, by: str, pause_store: PauseStore) -> object:
        write = pause_store.clear_pause(scope, name, by=by)
        self._remove_restored(scope, name)
        if scope == "target":
            if name in self._lanes:  # a restore may pause a target that the configuration no longer has
                self._lanes[name].flow.resume()
        elif scope == "route":
            self._set_route_pause(name, None, None)
        elif scope == "connection":
            self.connections.resume(name)
        else:
            self._services.health("clock", "up", "")
            self.clock_problem = ""
            self._suspend_expiry()
        return write

    def apply_notice(self, notice: GroupNotice) -> None:
        """Applies a pause or its end from another member, without sending it on. Pauses of a restore stay. Pauses of
        the configuration stay unless they were ended after this start. A probe does not end a pause by an operator."""
        if notice.scope == "connection":
            self.connections.apply_notice(notice)
            return
        key = (notice.scope, notice.name)
        specs: Mapping[str, RouteSpec | TargetSpec] = (
            self._config.targets if notice.scope == "target" else self._config.routes
        )
        spec = specs.get(notice.name)
        if (
            spec is None
            or spec.off
            or key in self._restored
            or (notice.automatic and self._is_paused_by_operator(notice.name))
        ):
            return
        if not notice.on:
            if not notice.automatic and notice.at > self._started:
                self._accept_moves_unless_paused(*key)
            if self._is_paused(*key) and (spec.paused is None or notice.at > self._started):
                self._resume(*key, by=notice.by, pause_store=self._store.pauses)
        elif notice.automatic or notice.until is None or notice.until > self._services.clock.now():
            self._pause_by_notice(notice)

    def _accept_moves_unless_paused(self, scope: str, name: str) -> None:
        """Lets a route or target use its folders again although their network share is gone, if an operator resumes it
        while it is not paused. Such a resume confirms that the folders have moved.

        The end of a real pause, such as for the maintenance of a share, confirms no move.
        """
        is_known = scope == "route" or (scope == "target" and name in self._lanes)
        if is_known and not self._is_paused(scope, name) and self.find_paused_connection(scope, name) is None:
            self._accept_moves(scope, name)

    def find_paused_connection(self, scope: str, name: str) -> str | None:
        """The name of a paused connection of this target, or of a source of this route."""
        route = self._config.routes.get(name) if scope == "route" else None
        section = self._config.names.shown_place((scope, name))
        places = [section] if route is None else [source.place for source in route.sources]
        return next((pause.name for pause in map(self.connections.find, places) if pause is not None), None)

    def _is_paused_by_operator(self, target: str) -> bool:
        """Whether an operator or the configuration has paused the target."""
        lane = self._lanes.get(target)
        return lane is not None and lane.flow.pause is not None and lane.flow.pause.by != "bus"

    def _is_paused(self, scope: str, name: str) -> bool:
        if scope == "target":
            return self._lanes[name].flow.pause is not None
        return any(state.paused for state in self._sources if state.route.name == name)

    def _pause_by_notice(self, notice: GroupNotice) -> None:
        """Saves and applies a pause that another worker or node has announced."""
        self._store.pauses.set_pause(
            notice.scope, notice.name, reason=notice.reason, until=notice.until, by=notice.by, cause=notice.cause
        )
        if notice.scope == "route":
            self._set_route_pause(notice.name, notice.reason, notice.until)
            return
        self._pause_lane(self._lanes[notice.name], notice, since=None)
        if notice.by == "bus":
            self._services.health(f"target.{notice.name}", "down", notice.reason)

    def _remove_restored(self, scope: str, name: str) -> None:
        if (scope, name) in self._restored:
            self._restored.remove((scope, name))
            if not self._restored:
                self._services.health("restore", "up", "")

    async def check_clock(self) -> None:
        """Suspends expiry and deletion at the start if the clock has jumped by more than an hour.

        They stay suspended, also after further starts, until an operator or the configuration confirms the time.
        """
        jump = self._store.start.clock_jump
        if abs(jump) > 3600 and self._config.bus.clock_jump == "hold":
            self.clock_problem = f"jumped by {jump:.0f} s"
            await self._store.pauses.set_pause("clock", "", reason=self.clock_problem, by="bus")
        elif self.clock_problem and self._config.bus.clock_jump != "hold":
            await self._store.pauses.clear_pause("clock", "", by="bus")
            self.clock_problem = ""
        if self.clock_problem:
            remedies = [ACCEPT_TIME.of()]
            advice = with_commands(_CONFIRM_CLOCK, remedies)
            log.error("the clock %s while the bus was stopped. %s", self.clock_problem, advice)
            self._services.health("clock", "degraded", f"{self.clock_problem}. {_CONFIRM_CLOCK}", remedies=remedies)
        self._suspend_expiry()

    def _suspend_expiry(self) -> None:
        """Suspends expiry in the store and the lanes while the time is not confirmed, and else lets it continue."""
        held = bool(self.clock_problem)
        self._store.maintenance.set_clock_unconfirmed(held)
        for lane in self._lanes.values():
            lane.settings.expiry_suspended = held

    def end_route_pause(self, state: SourceState) -> None:
        """Resumes the route of a source, because the time of its pause is over."""
        log.info("the pause of route %s has ended: %s", state.route.name, state.paused)
        self._store.pauses.clear_pause("route", state.route.name, by=BY_TIME)
        self._set_route_pause(state.route.name, None, None)

    def _set_route_pause(self, route: str, reason: str | None, until: float | None) -> None:
        for state in self._sources:
            if state.route.name == route:
                state.set_pause(reason, until)
