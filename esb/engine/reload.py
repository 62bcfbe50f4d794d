"""Replaces the configuration of a running bus. New parts are built beside the old ones, one step without a wait
replaces them, then the old parts are closed. Each message is planned by one configuration only, whose hash is stored
with it."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence

from msgspec import Struct

from esb.config.lint.component_files import check_component_files
from esb.config.lint.missing_features import find_missing_features
from esb.config.lint.remotes import find_unlisted_hosts
from esb.config.model import Config
from esb.config.specs.components import SourceSpec
from esb.config.specs.routes import RouteSpec
from esb.config.tools.hot_reload_rules import find_restart_problems, same_source, targets_to_open
from esb.engine.bus import Bus
from esb.engine.delivery.lane import Lane
from esb.engine.delivery.lane_context import policies_of, replies_of
from esb.engine.ingress.source_runner import SourceState, declared_encoding, stop_sources
from esb.engine.lane_manager import limit_backlogs
from esb.engine.pauses import PauseState
from esb.engine.pool_sizes import apply_pool_sizes
from esb.engine.process_memory import building_config
from esb.engine.register.change_review import log_left_behind
from esb.engine.register.naming import with_names
from esb.engine.register.source_marks import with_numbers
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.plan_registry import RoutePlanners
from esb.engine.routing.reply_correlation import Senders
from esb.errors import Closing, ConfigError, EsbError, Problem, describe
from esb.hooks import call_hook, hook_spec
from esb.plugin.registry import Registry
from esb.plugin.secret_readers import fetch_secrets
from esb.redaction import trying_secrets

log = logging.getLogger("esb.config")


class PreparedChange(Struct, frozen=True):
    """A configuration that is compiled, and may replace the running one."""

    config: Config
    registry: Registry
    services: BusServices
    planners: RoutePlanners
    is_from_files: bool
    """False for an earlier version, a promoted one, and one that differs only in the rows of its tables."""


async def _prepare_nothing() -> None:
    return None


class ChangeSteps(Struct, frozen=True, kw_only=True):
    """The callbacks by which a feature takes part in a reload; the hook `esb_change` returns them.

    The steps around the swap must neither wait nor fail.
    """

    prepare: Callable[[], Awaitable[None]] = _prepare_nothing
    """Raises ConfigError to refuse the change. No swap follows in a dry run, or when another step refuses."""
    before_swap: Callable[[], None] = lambda: None
    """The bus still has the old configuration and its planners."""
    after_swap: Callable[[], None] = lambda: None
    """The bus has the new configuration and its planners, and no message has seen them."""


@hook_spec
def esb_change(bus: Bus, change: PreparedChange) -> ChangeSteps | None:
    """Returns the steps that prepare or refuse another configuration, and those that install it."""


class NewConfig(Struct, frozen=True):
    """A configuration with its new parts, which do not run yet. `lanes` belong to new and changed targets."""

    config: Config
    registry: Registry
    services: BusServices
    planners: RoutePlanners
    lanes: Mapping[str, Lane]
    steps: Sequence[ChangeSteps]


class Leftovers(Struct, frozen=True):
    """The work that remains after a configuration was swapped in: lanes to stop, and sources to close and to open."""

    lanes: Sequence[Lane]
    sources: Sequence[SourceState]
    opening: Sequence[tuple[str, RouteSpec, SourceSpec, PauseState]]


async def switch_config(
    bus: Bus,
    config: Config,
    registry: Registry,
    moved: Mapping[str, str] = {},
    *,
    is_from_files: bool = True,
    rollback_to: str = "",
    commit: Callable[[], Awaitable[None]] | None = None,
) -> asyncio.Task[None]:
    """Replaces the configuration. Raises ConfigError with all problems, or StoreError; then nothing has changed.
    `moved` says where the deliveries of removed targets go; without it they are parked. `PreparedChange` explains
    `is_from_files`. `commit` is awaited as the last step that can fail; it records that this configuration runs.
    `rollback_to` is the hash of the configuration that a rollback goes to.

    Returns a task that ends when changed and removed targets have finished their deliveries.
    """
    async with bus.change_lock:
        register = await bus.inbound.register.match(config, rollback_to)
        config = with_numbers(with_names(config, register), register)
        with building_config():
            ready = await build_config(bus, config, registry, moved, is_from_files=is_from_files)
        await bus.planners.store_config(config)
        left_behind = await bus.review.count(bus.config, config, moved)
        await bus.pauses.reload()
        async with bus.pauses.undoing_on_failure():
            await bus.review.pause_rereading(register, bus.config, config, registry, trusts_stores=bool(rollback_to))
            await bus.subscriptions.save_position()
            await bus.inbound.register.save(register)
            _check_accepting(bus)
            if commit is not None:
                await commit()
        _check_accepting(bus)
        left = _swap(bus, ready, moved)
        log.info("configuration %s is running", config.hash[:12])
        log_left_behind(left_behind)
        opened = bus.tasks.start(_switch_sources(bus, left), name="sources of another configuration")
        ended = bus.tasks.start(_stop_lanes(bus, left), name="lanes of another configuration")
        await asyncio.shield(opened)
        await bus.review.end_unused_pauses(register, config)
        return ended


async def build_config(
    bus: Bus, config: Config, registry: Registry, moved: Mapping[str, str] = {}, *, is_from_files: bool = True
) -> NewConfig:
    """Builds the services, planners and lanes of a new configuration, without starting them.

    Raises ConfigError with everything that is wrong.
    """
    with trying_secrets():
        return await _build_config(bus, config, registry, moved, is_from_files=is_from_files)


async def _build_config(
    bus: Bus, config: Config, registry: Registry, moved: Mapping[str, str], *, is_from_files: bool
) -> NewConfig:
    _check_accepting(bus)
    config = bus.slots.add_targets(config)
    problems: list[Problem] = [*find_restart_problems(bus.config, config, moved), *find_missing_features(config)]
    services = bus.services.for_config(config, registry)
    await fetch_secrets(config.secrets)
    try:
        services.open_auths()
        # In a thread: a thousand cases take half a second, which would block the event loop at the first message.
        conditions = [text for route in config.routes.values() for text in route.written_conditions.values()]
        await asyncio.to_thread(services.environment.precompile, conditions)
        planners = await bus.planners.build(config, services)
        await asyncio.to_thread(services.environment.prepare)
        problems += await asyncio.to_thread(check_component_files, config, services.context)
        problems += await asyncio.to_thread(find_unlisted_hosts, config, registry, services.context)
        steps = call_hook(
            esb_change, bus=bus, change=PreparedChange(config, registry, services, planners, is_from_files)
        )
        for step in steps:
            await step.prepare()
    except ConfigError as error:
        raise ConfigError([*problems, *error.problems]) from error
    if problems:
        raise ConfigError(problems)
    lanes = {spec.name: bus.outbound.make_lane(spec, config, services) for spec in targets_to_open(bus.config, config)}
    return NewConfig(config, registry, services, planners, lanes, steps)


def _check_accepting(bus: Bus) -> None:
    if not bus.accepting:
        raise Closing("the bus is stopping or was drained, so no configuration can be applied. Restart the bus")


def _swap(bus: Bus, ready: NewConfig, moved: Mapping[str, str]) -> Leftovers:
    """Replaces the parts of the bus. It does not wait, so that no message sees a mixture."""
    before = bus.config
    config = ready.config
    for step in ready.steps:
        step.before_swap()
    running = bus.running
    running.config = config
    running.registry = ready.registry
    running.services = ready.services
    bus.notices.apply_config(before)
    sources = _swap_sources(bus, before, ready)
    bus.planners.activate(config, ready.services, ready.planners)
    for step in ready.steps:
        step.after_swap()
    bus.outbound.wake(())
    for shared, new in (
        (bus.replies, replies_of(config)),
        (bus.policies, policies_of(config)),
    ):
        shared.clear()
        shared.update(new)  # type: ignore[arg-type]
    bus.store.events.senders = Senders(bus.replies)
    apply_pool_sizes(config, ready.services.pools)
    limit_backlogs(bus.store, config)
    bus.outbound.moved_targets = merge_moved_targets(bus, moved, config)
    lanes = _swap_lanes(bus, ready)
    bus.staged.request_reply.cache.forget({lane.name for lane in lanes})
    return Leftovers(lanes, *sources)


def merge_moved_targets(bus: Bus, moved: Mapping[str, str], config: Config) -> dict[str, str]:
    """Returns the target that gets the deliveries of each removed target, from earlier moves and the new `moved`.

    The destination of an earlier move may itself be moved now.
    """
    before = bus.outbound.moved_targets
    displaced = bus.inbound.register.current.displaced_targets
    moved = {**{old: new for old, new in displaced.items() if old not in before}, **moved}
    known = {**{old: moved.get(new, new) for old, new in before.items()}, **moved}
    return {old: new for old, new in known.items() if old not in config.targets}


def _swap_lanes(bus: Bus, ready: NewConfig) -> list[Lane]:
    """Starts the new lanes, gives the remaining lanes their changed settings, and returns the lanes that must stop."""
    config = ready.config
    bus.pauses.apply_config(config, ready.lanes)
    ended = [lane for name, lane in bus.outbound.lanes.items() if name not in config.targets or name in ready.lanes]
    for lane in ended:
        lane.close()
        bus.outbound.remove_lane(lane)
        if lane.name not in config.targets:
            bus.cluster.node.remove_target(lane.name)
    for lane in bus.outbound.lanes.values():
        spec = config.targets[lane.name]
        lane.apply(spec, config.retry[spec.retry])
    for lane in ready.lanes.values():
        bus.outbound.add_lane(lane)
        bus.cluster.node.add_lane(lane)
        bus.outbound.manager.start(lane)
    return ended


def _swap_sources(
    bus: Bus, before: Config, ready: NewConfig
) -> tuple[list[SourceState], list[tuple[str, RouteSpec, SourceSpec, PauseState]]]:
    """Returns the sources to close and the sources to open. Unchanged sources continue."""
    wanted = bus.inbound.local_sources(ready.config)
    ended = []
    stay = []
    states = {state.route.name: state for state in bus.inbound.sources}
    held = {
        name: bus.pauses.after_reload(new, before.routes.get(name), states.get(name))
        for name, new in ready.config.routes.items()
    }
    for state in bus.inbound.sources:
        route, source = wanted.get(state.name, (None, None))
        has_same_encoding = declared_encoding(bus.planners.current(state.route.name)) == declared_encoding(
            ready.planners.get(state.route.name)
        )
        if (
            route is None
            or source is None
            or not has_same_encoding
            or route.checks_versions != state.route.checks_versions  # that decides whether it has a gate
            or not same_source(before, state.spec, ready.config, source)
        ):
            ended.append(state)
            continue
        del wanted[state.name]
        stay.append(state)
        state.route = route
        state.spec = source
        if (state.paused, state.paused_until) != held[route.name]:
            state.set_pause(*held[route.name])
    bus.inbound.sources[:] = stay
    return ended, [(name, route, source, held[route.name]) for name, (route, source) in wanted.items()]


async def _switch_sources(bus: Bus, left: Leftovers) -> None:
    """Closes the old sources before it opens the new ones: both may use the same path or folder."""
    try:
        await bus.update_waiting_messages()
    except EsbError as error:
        log.warning("messages that wait for their turn keep the old rules until the next start: %s", describe(error))
    try:
        async with asyncio.timeout(float(bus.config.bus.drain)):
            await stop_sources(left.sources)
    except TimeoutError:
        log.error("a source of the previous configuration does not close. The new sources are opened anyway")
    claimed = {name for _, _, source, _ in left.opening for name in _exclusive_names(source)}
    for state in left.sources:
        if not claimed & _exclusive_names(state.spec):
            await _notify_removed(bus, state)
    await bus.subscriptions.apply(bus.config)
    for name, route, source, held in left.opening:
        bus.inbound.start_source(name, route, source, held)
    _remove_old_health(bus)
    bus.report_stopped()


async def _notify_removed(bus: Bus, state: SourceState) -> None:
    """Lets the component of a removed source clean up. An error is logged."""
    gone = state.spec.component.on_removed
    try:
        if gone is not None:
            await gone(state.spec.options, bus.services.context(state.spec, state.name))
    except Exception as error:
        log.error(
            "%s was removed from the configuration, but its senders could not be informed: %s",
            state.name,
            describe(error),
            exc_info=error,
        )


def _exclusive_names(source: SourceSpec) -> set[str]:
    """The paths, ports and folders that only one source may use."""
    names_of = source.component.exclusive_names
    return set() if names_of is None else set(names_of(source.options))


def _remove_old_health(bus: Bus) -> None:
    """Removes the health of parts that the configuration no longer has."""
    config = bus.config
    known = {f"target.{name}" for name in (*config.targets, *config.absent_targets)}
    known |= {f"route.{name}" for name in config.stopped_routes}
    known |= {state.name for state in bus.inbound.sources}
    for name in list(bus.services.healths):
        if name.startswith(("target.", "route.")) and name not in known:
            del bus.services.healths[name]


async def _stop_lanes(bus: Bus, left: Leftovers) -> None:
    """Waits for the lanes to finish their deliveries, then moves or parks those that still wait for removed targets."""
    ends = await asyncio.gather(*(bus.outbound.manager.stop(lane) for lane in left.lanes), return_exceptions=True)
    for lane, end in zip(left.lanes, ends, strict=True):
        if isinstance(end, BaseException):
            log.error("the lane of target %s ended with an error: %s", lane.name, describe(end), exc_info=end)
    _remove_old_health(bus)
    await asyncio.gather(*map(bus.cluster.node.finish_lane, left.lanes))
    try:
        await bus.park_orphans()
    except EsbError as error:
        log.warning("deliveries to removed targets could not be moved or parked: %s. esb tries again", describe(error))
