"""Changes the running configuration: applies a plan, reloads the files, rolls back, and keeps the history."""

import asyncio
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.changes.approvals import ChangeState, check_approved, set_approval_warning
from esb.admin.changes.feature_warnings import list_feature_warnings
from esb.admin.changes.findings import require_answers
from esb.admin.changes.home_moves import describe_home_moves
from esb.admin.changes.lost_protection import describe_lost_protection
from esb.admin.changes.memory_notes import describe_memory
from esb.admin.changes.other_stores import import_history, import_holds
from esb.admin.changes.removed_rows import require_empty_removed_rows
from esb.admin.changes.rule_check import require_no_new_breach
from esb.admin.changes.secret_addresses import RotatedSecrets, find_misdirected, merge_access, record_addresses
from esb.admin.changes.secret_trial import require_readable_secrets
from esb.admin.changes.source_moves import describe_source_moves
from esb.admin.changes.superseded_files import select_superseding
from esb.admin.changes.target_probe import LookupProbe, probe_new_targets
from esb.admin.changes.trial_components import require_listed_hosts
from esb.admin.changes.unapplied_files import log_leftovers, log_start_changes
from esb.admin.changes.undone_promotion import describe_undone_at_start, describe_undone_promotion
from esb.admin.store import config_history
from esb.admin.store.config_history import actual_plan, requested_plan
from esb.config.file_paths import plugins_folder
from esb.config.loader import load, load_earlier
from esb.config.locations import (
    ConfigSnapshot,
    FilesNotice,
    bus_data_folder,
    decode_companion_files,
    delete_older_snapshots,
    hash_files,
    read_companion_files,
    reject_files,
    restore_config,
    save_last_good,
)
from esb.config.model import Config
from esb.config.names.renames import with_later_names
from esb.config.rules import check_rules
from esb.config.saved_results import list_new_lookups
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.sections.tables.table_uses import find_table_uses
from esb.config.tools.affected_routes import affected_routes
from esb.config.tools.hot_reload_rules import find_restart_problems
from esb.config.with_plugins import load_config_plugins, load_definition
from esb.dry_run.impact import impact_on
from esb.engine.bus import Bus
from esb.engine.process_memory import building_config
from esb.engine.reload import build_config, merge_moved_targets, switch_config
from esb.engine.store.config_changes import LOOKUP_CHANGE, TABLE_CHANGE, PlannedChange, RecordedChange, read_history
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox import engine_queries
from esb.errors import ConfigError, EsbError, Problem
from esb.message.temporary_files import temporary_folder
from esb.plugin.registry import Registry, is_unchanged
from esb.remedies import PLAN, SHOW_HISTORY

TESTED_MESSAGES: Final = 500
_DATED_LINE: Final = re.compile(rb"^[^#\n\d]*\d", re.MULTILINE)


ROLLED_BACK = "the configuration on disk is not the running one: it was rolled back. Change the file, then plan again"
ADMIN_STAYS = "the admin API keeps its address and key until the next start"

RELOAD_BY_BUS = OperatorAction(what="reload", actor="bus", why="written to disk")


async def list_risks(bus: Bus, config: Config, registry: Registry) -> list[str]:
    """Returns the reasons to hold back an automatic reload: an undone promotion, tables that lose more than half of
    their rows, or else recent messages that would fail.
    """
    running = bus.config
    superseding = select_superseding(await bus.store.query(read_history, 10_000))
    if undone := await bus.store.query(describe_undone_promotion, superseding, running, config, is_rollback=False):
        return undone
    definition = await bus.store.read(engine_queries.definition, bus.config.hash)
    old = {} if definition is None else decode_companion_files(definition)
    new = await asyncio.to_thread(read_companion_files, config)
    before = _count_rows(running, old)
    after = _count_rows(config, new)
    shrunk = [
        f"{name} would lose {rows - after[name]} of {rows} rows"
        for name, rows in before.items()
        if after.get(name, rows) * 2 < rows
    ]
    if shrunk or definition is None:
        return shrunk
    return await _list_failures(bus, config, registry, definition, files_changed=old != new)


def _count_rows(config: Config, files: Mapping[str, bytes]) -> dict[str, int]:
    """Counts the rows of each table of a configuration.

    Lookups from a database do not count: no person has saved their rows.
    """
    raw = config.raw_values
    holidays = {f"{LOOKUPS_FOLDER}/{use.file}" for use in find_table_uses(config) if use.kind == "holidays"}
    return {
        **{name: len(_DATED_LINE.findall(content)) for name, content in files.items() if name in holidays},
        **{f"lookup {name}": len(one.rows) for name, one in config.lookups.items() if "sql" not in raw["lookup"][name]},
        **{f"decision {name}": len(one.rules) for name, one in config.decisions.items()},
        **{
            f"the routing table of {name}": len(one.table.rows)
            for name, one in config.routes.items()
            if one.table is not None
        },
    }


async def _list_failures(
    bus: Bus, config: Config, registry: Registry, definition: bytes, *, files_changed: bool
) -> list[str]:
    """Tests the new configuration with recent messages, and says how many would fail."""
    running = bus.config
    routes = affected_routes(running, config, files_changed=files_changed or registry is not bus.registry)
    with TemporaryDirectory(prefix="esb-reload-", dir=temporary_folder()) as folder:
        # The running configuration would open the changed contracts and stylesheets.
        old = await asyncio.to_thread(load_definition, running.file, bus.registry, definition, Path(folder))
        impact = await impact_on(
            [running.data_folder], TESTED_MESSAGES, (old, bus.registry), (config, registry), routes
        )
    fails = impact.counts.get("fails", 0)
    return [f"{fails} of the last {impact.examined} messages would fail"] if fails else []


class PlanOutdated(EsbError):
    """The running configuration or the files have changed since the plan was made."""

    code = "S570"
    admin_status = 409


class UnknownConfig(EsbError):
    """There is no earlier configuration to return to."""

    code = "S571"
    admin_status = 404


def _load(running: Config, registry: Registry, snapshot: ConfigSnapshot | None) -> tuple[Config, Registry]:
    """Loads the configuration on disk, or a snapshot, with its plugins. Unchanged plugins are not loaded again."""
    text = None if snapshot is None else snapshot.texts[running.file.name]
    folder = plugins_folder(running.file, text)
    if not is_unchanged(registry, folder):
        registry = load_config_plugins(running.file, text)
    if snapshot is None:
        return load(running.file, registry), registry
    earlier = load_earlier(running.file, registry, snapshot)
    earlier.require_runnable()
    return earlier, registry


async def load_config(
    bus: Bus, snapshot: ConfigSnapshot | None = None, rollback_to: str = ""
) -> tuple[Config, Registry]:
    """Loads the configuration in a thread and adapts it to this process. Raises ConfigError."""
    async with bus.parts[ChangeState].files_lock:
        with building_config():
            config, registry = await asyncio.to_thread(_load, bus.config, bus.registry, snapshot)
    return await bus.adapt_config(config, rollback_to), registry


def set_files_notice(bus: Bus, text: str) -> None:
    """Sets the notice about the configuration on disk. The status shows it until the files change."""
    bus.parts[ChangeState].files_notice = FilesNotice(hash_files(bus.config.file), text)


@contextmanager
def _noting_errors(bus: Bus) -> Iterator[None]:
    """Shows in status that the configuration on disk has errors."""
    try:
        yield
    except ConfigError as error:
        set_files_notice(bus, f"the configuration on disk is invalid, the previous one continues: {error.problems[0]}")
        raise


async def load_planned(bus: Bus, name: str, moved: Mapping[str, str]) -> tuple[Config, Registry]:
    """Loads the configuration on disk if the plan with this name was made for it; the beginning of the name is enough.
    Raises PlanOutdated and ConfigError."""
    config, registry = await load_config(bus)
    if len(name) < 8 or not requested_plan(bus.config, config, moved).hash.startswith(name):
        same = ". The configuration on disk is already running" if bus.config.hash == config.hash else ""
        where = f" (the bus runs with the environment {config.environment})" if config.environment else ""
        raise PlanOutdated(
            f"this plan does not match the configuration on disk, the running one or the given moves{where}{same}"
        ).with_remedies(PLAN.of())
    return config, registry


async def find_plan(bus: Bus, name: str, moved: Mapping[str, str]) -> PlannedChange:
    """The plan with this name, for a canary's promotion or for the configuration on disk. Raises PlanOutdated and
    ConfigError."""
    tried = bus.parts[ChangeState].trials.requested_plan()
    if tried is not None and not moved and len(name) >= 8 and tried.hash.startswith(name):
        return tried
    config, _ = await load_planned(bus, name, moved)
    return requested_plan(bus.config, config, moved)


async def apply(
    bus: Bus, name: str, moved: Mapping[str, str], act: OperatorAction, *, dry: bool = False, probe: bool = False
) -> PlannedChange:
    """Applies a plan. With `probe`, new and changed targets must respond first. With `dry`, only checks whether the
    plan can be applied. Raises PlanOutdated, NotApproved, ConfigError and TargetsUnreachable."""
    with _noting_errors(bus):
        config, registry = await load_planned(bus, name, moved)
        plan = actual_plan(bus.config, config, moved)  # before anything waits: another change may come between
        await check_approved(bus, requested_plan(bus.config, config, moved), act)
        if probe:
            await probe_new_targets(bus, config, registry)
        await apply_config(bus, config, registry, plan, act, dry=dry)
    return plan


async def reload(bus: Bus, act: OperatorAction = RELOAD_BY_BUS, *, dry: bool = False) -> PlannedChange:
    """Applies the configuration on disk without a plan, if it has changed. After a ConfigError the old one stays."""
    files = await asyncio.to_thread(hash_files, bus.config.file)
    with _noting_errors(bus):
        config, registry = await load_config(bus)
        plan = actual_plan(bus.config, config)
        if config.hash == bus.config.hash:
            return plan
        # All workers must keep the decision of their dry run, whatever messages have arrived since.
        is_decided = bus.config.bus.reload != "watch" or (not dry and bus.parts[ChangeState].tested_reload == plan.hash)
        risks = [] if is_decided else await list_risks(bus, config, registry)
        if config.hash == bus.config.hash:  # a person has applied it meanwhile
            return plan
        bus.parts[ChangeState].tested_reload = plan.hash if dry and not risks else ""
        if not risks:
            await apply_config(bus, config, registry, plan, act, dry=dry)
            return plan
    problem = Problem(
        "S573", f"the change on disk is held back: {'; '.join(risks)}", "if the change is right, plan and apply it"
    )
    await asyncio.to_thread(_hold_back, bus, files, str(problem))
    raise ConfigError(problem)


def _hold_back(bus: Bus, files_hash: str, reason: str) -> None:
    """Rejects the configuration on disk: shows the reason in the status, and keeps the next start from applying these
    files, unless they have changed again.
    """
    config = bus.config
    data = bus.config.data_folder.absolute()
    bus.parts[ChangeState].files_notice = FilesNotice(files_hash, reason)
    if hash_files(config.file) != files_hash:
        return
    for folder in {data, bus_data_folder(data)}:
        reject_files(replace(config, bus=replace(config.bus, data=str(folder))), reason)


async def find_earlier(bus: Bus, name: str) -> tuple[str, bytes]:
    """The hash and the stored form of the configuration that a rollback to `name` goes to. Raises UnknownConfig."""
    made = await bus.store.query(read_history, 10_000)
    wanted = config_history.find_config(made, name) if name else _previous_config(made, bus.config.hash)
    definition = None if wanted is None else await bus.store.read(engine_queries.definition, wanted)
    if wanted is None or definition is None:
        which = f"no configuration {name} has run here" if name else "no previous configuration is known"
        raise UnknownConfig(f"{which}. Choose one from the history").with_remedies(SHOW_HISTORY.of())
    return wanted, definition


class Rollback(Struct, frozen=True):
    """The result of a rollback. `kept` names the settings that keep their present values."""

    plan: PlannedChange
    kept: list[str]
    warnings: list[str]
    shared_hash: str


async def list_rollback_warnings(bus: Bus, config: Config, registry: Registry) -> list[str]:
    """Returns the warnings for a rollback to `config`.

    They name an undone promotion, broken house rules, lost protection, homes that move, and memory that stays behind.
    """
    running = bus.config
    verdict = await asyncio.to_thread(check_rules, config, bus.clock.now())
    shown = sorted(running.field_classes.keys() - config.hidden_fields.keys())
    renamed = with_later_names(running, config)
    sides = (renamed, bus.registry), (config.written, registry)
    lost = await asyncio.to_thread(describe_lost_protection, *sides)
    register = bus.inbound.register.current
    of_sources = await asyncio.to_thread(describe_source_moves, running, config, register, registry, is_rollback=True)
    lost += [note for note in of_sources if note["is_serious"]]
    of_features = await asyncio.to_thread(list_feature_warnings, running, config)
    history = await bus.store.query(read_history, 10_000)
    return [
        *await bus.store.query(describe_undone_promotion, history, running, config, is_rollback=True),
        *of_features,
        *(problem.message for problem in verdict.errors),
        *(f"route {note['route']} {note['text']}" if note["route"] else note["text"] for note in lost),
        *await asyncio.to_thread(describe_home_moves, running, config),
        *await asyncio.to_thread(describe_memory, running, config, register, bus.clock.now()),
        *(f"the removed secret {name} comes back" for name in config.secrets if name not in running.secrets),
        *([f"the earlier contracts do not hide these fields: {', '.join(shown)}"] if shown else []),
    ]


async def roll_back(
    bus: Bus, name: str, act: OperatorAction, *, dry: bool = False, restore: Collection[str] = ()
) -> Rollback:
    """Returns to the configuration before the running one, or to the one whose hash begins with `name`. Access stays as
    it is, except for the settings in `restore`. The files on disk stay as they are; the next start ignores them unless
    they have changed. Raises UnknownConfig and ConfigError."""
    running = bus.config  # a revocation or an edit that comes from here on makes the plan outdated
    wanted, definition = await find_earlier(bus, name)
    # Its messages may be planned from files of their own at the same time.
    folder = bus.config.data_folder / "tables" / f"{wanted}-again"
    await asyncio.to_thread(delete_older_snapshots, folder, running)
    stored, registry = await load_config(bus, await asyncio.to_thread(restore_config, definition, folder), wanted)
    config, kept = await merge_access((running, bus.registry), (stored, registry), restore)
    config = await bus.adapt_config(config, wanted) if kept else stored
    earlier, config = config.bus, _for_rollback(running, config, wanted)
    if "bus.egress" in kept:
        await require_listed_hosts(config, registry)
    if misdirected := await find_misdirected(bus.store, (running, bus.registry), stored, (config, registry), kept):
        raise ConfigError(misdirected)
    plan = replace(actual_plan(running, config), rollback_to=wanted)
    warnings = await list_rollback_warnings(bus, config, registry)
    if restore:
        act = replace(act, why=f"{act.why} (restores {', '.join(restore)})".lstrip())
    notice = await _compare_with_disk(bus, config)
    await apply_config(bus, config, registry, plan, act, notice=notice, dry=dry)
    if config.bus != earlier and not dry:
        set_files_notice(bus, f"{notice}. {ADMIN_STAYS[:1].upper()}{ADMIN_STAYS[1:]}" if notice else ADMIN_STAYS)
    if not dry:
        await bus.parts[ChangeState].trials.on_rolled_back(config, plan, act)
    return Rollback(plan, kept, warnings, config.shared_hash)


def with_open_admin(running: Config, earlier: Config) -> Config:
    """The earlier configuration with the admin address that is open now."""
    address = {name: getattr(running.bus, name) for name in ("admin", "admin_key", "admin_tls", "admin_hosts")}
    return replace(earlier, bus=replace(earlier.bus, **address))


def _for_rollback(running: Config, earlier: Config, name: str) -> Config:
    """Prepares an earlier configuration for a rollback, by giving it the admin address that is open now.

    Raises ConfigError when other settings need a restart.
    """
    config = with_open_admin(running, earlier)
    if problems := find_restart_problems(running, config, {}):
        hint = f"put its earlier value back into the file, restart the bus, then roll back to {name[:12]}"
        raise ConfigError([replace(item, hint=hint) if item.code == "E260" else item for item in problems])
    return config


async def _compare_with_disk(bus: Bus, config: Config) -> str:
    """The notice for a configuration that differs from the files on disk, "" when it does not."""
    try:
        found, _ = await load_config(bus)
    except ConfigError:
        return ROLLED_BACK
    return "" if found.hash == config.hash else ROLLED_BACK


def _previous_config(made: Sequence[RecordedChange], running: str) -> str | None:
    """The configuration that ran before this one was applied. Rollbacks are skipped, so that two rollbacks in a row go
    back two versions. A refresh of a lookup, which versions before 2.0 recorded, is no version of its own."""
    for item in made:
        if item.what == "rollback" and item.plan.after == running:
            running = item.plan.rollback_to or running
        elif item.plan.after == running:
            if item.what != LOOKUP_CHANGE:
                return item.plan.before or None
            running = item.plan.before
    return None


async def apply_config(
    bus: Bus,
    config: Config,
    registry: Registry,
    plan: PlannedChange,
    act: OperatorAction,
    *,
    notice: str = "",
    dry: bool = False,
    check: Callable[[], None] = lambda: None,
) -> None:
    """Switches to a configuration and writes it to the history. `notice` is the notice for a configuration that does
    not come from the files on disk. `check` raises if the change is no longer wanted at the last moment."""
    if act.what != "rollback":  # nothing holds up a way back
        await require_answers(config, registry)
        await require_no_new_breach(bus, config)
        await require_empty_removed_rows(bus, config, plan.moved)
        await asyncio.to_thread(require_readable_secrets, bus.config, config)
        await asyncio.to_thread(describe_home_moves, bus.config, config)  # refuses to join two homes
    reads_ahead = _reads_ahead(bus, config, dry=dry)
    if dry or reads_ahead:  # a refused change calls no database
        await build_config(bus, config, registry, plan.moved, is_from_files=not notice)
    if reads_ahead:
        await bus.parts[LookupProbe].read_ahead(config)
    if dry:
        return

    async def sealed() -> None:
        """Commits the change: saves the configuration as the last good one, and writes the history.

        From here on a killed bus starts again with this configuration.
        """
        if bus.config.hash != plan.before:
            raise PlanOutdated("another configuration was applied in the meantime").with_remedies(PLAN.of())
        await bus.parts[RotatedSecrets].record()
        await record_addresses(bus.store, config, registry)
        check()
        await bus.store.write(partial(config_history.save_intent, plan=plan, act=act))
        await asyncio.to_thread(save_last_good, config)
        await asyncio.to_thread(reject_files, config, notice)
        await save_change(bus, plan, act, merge_moved_targets(bus, plan.moved, config))

    before = bus.config
    await switch_config(
        bus, config, registry, plan.moved, is_from_files=not notice, rollback_to=plan.rollback_to, commit=sealed
    )
    log_leftovers(before, config)
    set_files_notice(bus, notice)
    set_approval_warning(bus, plan, act)


def _reads_ahead(bus: Bus, config: Config, *, dry: bool) -> bool:
    """Whether this process must read SQL lookups before the change, because their queries are new. The first worker
    does so in the dry run, so that all workers load the rows with the configuration.
    """
    workers = bus.cluster.workers
    is_reader = not dry if workers.own_folder is None else dry and workers.number == 1
    return is_reader and not bus.is_test and bool(list_new_lookups(bus.config, config))


async def save_change(bus: Bus, plan: PlannedChange, act: OperatorAction, moved: Mapping[str, str]) -> None:
    """Writes a change to the history."""
    await bus.store.write(partial(config_history.save_change, plan=plan, act=act, moved=moved))


async def begin(bus: Bus) -> None:
    """Records a start with a changed configuration in the history, with its person and reason if it completes an
    interrupted change. Deliveries of removed targets still go where the last plan moved them."""
    await import_holds(bus)
    await import_history(bus)
    await record_addresses(bus.store, bus.config, bus.registry)
    made = await bus.store.query(read_history, 10_000)
    last = made[0].plan if made else PlannedChange("", "")
    if made and last.after == bus.config.hash:
        whole = next((item for item in made if item.what not in (LOOKUP_CHANGE, TABLE_CHANGE)), made[0])
        set_approval_warning(bus, whole.plan, OperatorAction(what=whole.what, actor=whole.actor, why=whole.why))
    elif (intent := await bus.store.query(config_history.read_intent, last.after, bus.config.hash)) is not None:
        await save_change(bus, *intent, bus.outbound.moved_targets)
        set_approval_warning(bus, *intent)
    else:
        if undone := await bus.store.query(describe_undone_at_start, made, bus.config):
            bus.parts[ChangeState].undone_promotion = {bus.config.hash: f"the files on disk had changed, and {undone}"}
        await save_change(
            bus,
            PlannedChange(last.after, bus.config.hash),
            OperatorAction(what="start", actor="bus", why=await log_start_changes(bus, last.after)),
            bus.outbound.moved_targets,
        )
