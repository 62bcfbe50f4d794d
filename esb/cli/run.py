"""`esb run`: starts the bus, or the supervisor of several workers."""

import asyncio
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack, suppress
from functools import partial, reduce
from pathlib import Path

import click
from msgspec import Struct
lazy import uvloop

from esb.admin.api.http_api import serve_api
from esb.admin.api.members import Members
from esb.admin.changes.applying import set_files_notice
from esb.admin.changes.environment_switch import refuse_other_addresses
from esb.admin.changes.plan_basis import load_previous_config
from esb.admin.changes.secret_addresses import find_overwritten
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.metrics import Metrics
from esb.admin.monitoring.recent_log import RecentLog
from esb.admin.store.backup import refuse_unfinished_restore
from esb.admin.store.data_folder import check_path_length
from esb.cli.cli_part import esb_cli, require_workers
from esb.cli.config_files import load_config, load_last_good
from esb.cli.hangup import stop_at_hangup
from esb.cli.logging_setup import configure_logging, log_written_names, prioritise_plain_output
from esb.cli.options import config_option
from esb.cli.output import CommandError, as_command_errors
from esb.cli.service_manager import ServiceManager, take_service_manager
from esb.cli.service_status import report_running
from esb.cli.start_faults import reporting_faults
from esb.cli.start_selection import restore_and_select, select_by_findings, select_config
from esb.config.file_paths import LOCAL_ADMIN, find_config
from esb.config.lint.homes import with_broker
from esb.config.locations import rejection_reason, save_last_good
from esb.config.model import Config
from esb.config.rules import check_rules
from esb.config.tools.describe import describe_inputs
from esb.engine import process_memory
from esb.engine.bus import Bus, open_bus
from esb.engine.cluster import Workers
from esb.engine.ingress.source_runner import OPEN_TIMEOUT_S
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import ConfigError
from esb.hooks import call_hook
from esb.message.temporary_files import remove_abandoned_folders
from esb.network.egress import enforce_egress
from esb.plugin.activity import record_fatal_signal
from esb.plugin.registry import Registry
from esb.plugin.stragglers import GIVE_UP_S
from esb.plugin.thread_shares import SharedThreads

log = logging.getLogger("esb")

SWITCH_INTERVAL_S = 0.0001
"""Seconds after which a busy thread gives way to a waiting one."""

OPEN_WAIT_S = 5.0
"""The longest wait for the sources before the bus says that it runs."""
OPEN_POLL_S = 0.02


class RunOptions(Struct, frozen=True, kw_only=True):
    """The options of `esb run`, except for the file."""

    use_last_good: bool
    broker: str | None
    workers: int
    switch_env: bool
    worker: str | None
    again: bool
    as_json: bool


@click.command(epilog="Example: esb run -f routes.toml; esb run --workers 4")
@config_option
@click.option(
    "--last-good", "use_last_good", is_flag=True, help="If the configuration is invalid, run the last valid one."
)
@click.option(
    "--broker", help='Use this broker instead of [bus] broker: "amqp://HOST:5672/VHOST", or "embedded" for none.'
)
@click.option(
    "--workers",
    type=click.IntRange(1, 64),
    default=1,
    help="The number of processes that share the work on this machine.",
)
@click.option("--switch-env", is_flag=True, help="Move a store of another environment to the addresses of this one.")
@click.option("--worker", hidden=True, help="The number of this worker and the number of all workers.")
@click.option(
    "--again", is_flag=True, hidden=True, help="The worker has run before, and the other workers are running."
)
@click.option("--json", "as_json", is_flag=True, help='Log as JSON lines, as [bus] log = "json".')
def run(
    file: Path | None,
    use_last_good: bool,
    broker: str | None,
    workers: int,
    switch_env: bool,
    worker: str | None,
    again: bool,
    as_json: bool,
) -> None:
    """Run the bus until you press Ctrl-C or send SIGTERM. esb then finishes the deliveries in progress, unless a
    second signal stops it at once."""
    manager = take_service_manager()
    prioritise_plain_output()
    options = RunOptions(
        use_last_good=use_last_good,
        broker=broker,
        workers=workers,
        switch_env=switch_env,
        worker=worker,
        again=again,
        as_json=as_json,
    )
    place = _absolute_file(file)
    with manager.extending_start(), reporting_faults(manager, place):
        raise SystemExit(_start(place, options, manager))


def _start(place: Path | None, options: RunOptions, manager: ServiceManager) -> int:
    """Selects the configuration, and runs the bus or its supervisor. Returns the exit code."""
    process_memory.share_heaps_among_threads()  # the check of the findings starts the first threads
    remove_abandoned_folders()
    broker = None if options.broker is None else _check_broker(options.broker)
    select = restore_and_select if options.worker is None else select_config
    last_good = load_last_good(place) if options.again else None
    if last_good is None or last_good[0].errors:
        with process_memory.building_config():
            selected = select(place, options.use_last_good)
        config, registry, notice = select_by_findings(selected, options.use_last_good, broker)
    else:
        config, registry = last_good
        notice = rejection_reason(config.file)
    changes: list[Callable[[Config], Config]] = []
    if broker is not None:
        changes.append(partial(with_broker, broker))
    configure_logging("json" if options.as_json else config.bus.log, config.bus.name)
    group = None
    if options.worker is not None:
        commands = require_workers()
        number, count = map(int, options.worker.split("/"))
        group = commands.make_group(number, count, config.data_folder)
        changes.append(lambda loaded: commands.adapt_config(loaded, number, count))

    def adapt_config(loaded: Config) -> Config:
        """The configuration as this process runs it."""
        return reduce(lambda changed, change: change(changed), changes, loaded)

    def load_last() -> Config | None:
        last = load_previous_config(config, registry)
        return None if last is None else adapt_config(last)

    with as_command_errors():
        refuse_unfinished_restore(config.data_folder)
        if group is None and not options.switch_env:
            refuse_other_addresses(config, registry)
        if group is None and notice:
            _refuse_overwritten_secrets(config, registry)
        config = adapt_config(config)
        if group is None and (options.workers > 1 or set(find_stores(config.data_folder)) - {0}):
            words = ["run", *_worker_arguments(config.file, options)]
            return require_workers().supervise(config, options.workers, words, load_last, manager)
        if group is None and config.bus.admin in ("", LOCAL_ADMIN):
            check_path_length(config.data_folder)
        return _run_loop(config, _run_bus(config, registry, group, adapt_config, notice, manager))


def _refuse_overwritten_secrets(last_good: Config, registry: Registry) -> None:
    """Raises ConfigError if the last good configuration would get a secret that was written for the one on disk."""
    try:
        on_disk = load_config(last_good.file)
    except CommandError:
        on_disk = None
    problems = asyncio.run(find_overwritten((last_good, registry), on_disk))
    if problems:
        raise ConfigError(problems)


def _run_loop(config: Config, main: Coroutine[object, object, int]) -> int:
    # The store's thread needs the interpreter lock a few times for each commit: the usual 5 ms would delay it.
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    with (
        enforce_egress(config.bus.egress, overrides=True),
        asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner,
    ):
        runner.get_loop().set_default_executor(SharedThreads())
        code = runner.run(main)
        _close_or_exit(runner, code)
    return code


def _close_or_exit(runner: asyncio.Runner, code: int) -> None:
    """Closes the event loop after the bus. Ends the process when a task or thread of a plugin holds that up."""

    def exit_now() -> None:
        log.error("code of a plugin goes on after its cancellation. The process ends without waiting for it")
        logging.shutdown()
        os._exit(code)

    timer = threading.Timer(GIVE_UP_S, exit_now)
    timer.start()
    try:
        runner.close()
    finally:
        timer.cancel()


def _worker_arguments(file: Path, options: RunOptions) -> list[str]:
    """The arguments of this command for a worker."""
    return [
        "-f",
        str(file),
        *(["--last-good"] if options.use_last_good else []),
        *(["--broker", options.broker] if options.broker else []),
        *(["--json"] if options.as_json else []),
    ]


def _check_broker(address: str) -> str:
    if address != "embedded" and not address.startswith(("amqp://", "amqps://")):
        raise CommandError(f'--broker {address}: write "embedded", or "amqp://HOST:5672/VHOST"', 2)
    return address


def _absolute_file(file: Path | None) -> Path | None:
    """The absolute path of the configuration, because a plugin may change the working directory. The path as given when
    the file does not exist; its reader reports that."""
    try:
        return find_config(file, os.environ).absolute()
    except ConfigError:
        return file


async def _run_bus(
    config: Config,
    registry: Registry,
    group: Workers | None,
    adapt_config: Callable[[Config], Config],
    notice: str,
    manager: ServiceManager,
) -> int:
    """Runs the bus until it is stopped, and gives the exit code."""
    metrics = Metrics()
    stopping = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, _request_stop, stopping)
    stop_at_hangup(stopping, stopping.set if group is None else None)
    if group is not None:
        threading.Thread(target=_watch_supervisor, args=(loop, stopping), name="supervisor", daemon=True).start()
    logging.getLogger().addHandler(RecentLog())
    for plugin in registry.plugins:
        if plugin.refused:
            log.warning("the plugin %s was not loaded: %s", plugin.name, plugin.refused)
    for problem in check_rules(config, time.time()).errors:
        log.warning("the bus starts although it does not pass its rules: %s", problem)

    def prepare(bus: Bus) -> None:
        record_fatal_signal(bus.store.inflight.fault_file)
        log_written_names(lambda: bus.config.names)
        set_files_notice(bus, notice)
        bus.tasks.start(_refuse_messages_after(stopping, bus), "stop")

    async with AsyncExitStack() as stack:
        bus = await stack.enter_async_context(
            open_bus(
                config,
                registry,
                before_start=prepare,
                counters=metrics,
                workers=group,
                adapt_config=adapt_config,
            )
        )
        address = await stack.enter_async_context(serve_api(bus, metrics))
        async with bus.change_lock:  # the configuration may have changed already
            await asyncio.to_thread(save_last_good, bus.config)
        await _wait_for_sources(bus, stopping, OPEN_WAIT_S)
        process_memory.tune_gc(process_memory.YOUNGEST)  # the older objects are the open sources and targets
        process_memory.release_large_blocks_at_once()
        label = f"{config.file} for {config.environment}" if config.environment else config.file
        log.info(
            "bus %s is running with %s (configuration %s), admin API at %s",
            config.bus.name,
            label,
            config.hash[:12],
            address,
        )
        if group is None:
            log.info("sources: %s", describe_inputs(config))
        for part in call_hook(esb_cli):
            await part.announce(config)
        log.info("next: esb status")
        reporting = bus.tasks.start(_report_to(manager, bus, stopping, is_worker=group is not None), "service manager")
        await stopping.wait()
        reporting.cancel()
        manager.report_stopping()
        log.info("stopping: sources are closed, deliveries in progress are finished (stop again to end at once)")
        drained = await bus.drain()
        log.info("drained" if drained else "not all deliveries were finished in time: they continue at the next start")
    return 0


async def _refuse_messages_after(stopping: asyncio.Event, bus: Bus) -> None:
    """Makes the bus refuse new messages as soon as a stop is requested.

    This lets a stop take effect during the start too, so that no source opens when other workers have ended.
    """
    await stopping.wait()
    bus.store.is_draining = True


async def _report_to(manager: ServiceManager, bus: Bus, stopping: asyncio.Event, *, is_worker: bool) -> None:
    """Tells the manager that the bus is ready, when its sources are open or have failed. A supervisor shows the status
    for its workers."""
    if not manager.is_listening:
        return
    await _wait_for_sources(bus, stopping, OPEN_TIMEOUT_S)
    if is_worker:
        manager.report_ready("running")
    else:
        await report_running(manager, partial(Members(create_control_bus(bus)).read, "/status"))


async def _wait_for_sources(bus: Bus, stopping: asyncio.Event, timeout_s: float) -> None:
    """Waits for sources that are being opened, since a script sends as soon as the bus says that it runs."""
    for _ in range(int(timeout_s / OPEN_POLL_S)):
        if stopping.is_set() or not any(state.is_opening for state in bus.inbound.sources):
            return
        await asyncio.sleep(OPEN_POLL_S)


def _watch_supervisor(loop: asyncio.AbstractEventLoop, stopping: asyncio.Event) -> None:
    """Ends this worker when its standard input closes, which means that the supervisor is gone. Deliveries in progress
    are finished; the next supervisor starts its own workers."""
    while os.read(0, 4096):
        pass
    log.error("the supervisor has ended: this worker stops")
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(stopping.set)


def _request_stop(stopping: asyncio.Event) -> None:
    """Begins an orderly stop at the first signal, and ends the process at once at the second."""
    if stopping.is_set():
        os._exit(1)
    stopping.set()
