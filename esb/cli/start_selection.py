"""Selects the configuration for `esb run`: the files on disk, or else the last good one."""

import asyncio
import logging
import time
from pathlib import Path

from esb.admin.changes.findings import require_answers
from esb.admin.changes.trial_components import open_components
from esb.admin.store import config_history
from esb.cli.cli_part import esb_cli
from esb.cli.config_files import load_config, load_last_good
from esb.cli.output import CommandError, format_next
from esb.cli.terminal import print_fault
from esb.config.file_paths import data_folder
from esb.config.lint.homes import with_broker
from esb.config.locations import read_last_good, rejection_reason
from esb.config.model import Config
from esb.config.rules import RuleVerdict, find_rules
from esb.engine.store.config_changes import read_history
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import ConfigError
from esb.hooks import call_hook
from esb.plugin.registry import Registry
from esb.redaction import printable

UNSIGNED_REASON = "the configuration on disk lacks signatures: esb plan, esb approve"


Selection = tuple[Config, Registry, str]
"""The configuration to start with, its plugins, and why the one on disk is not used."""


def restore_and_select(file: Path | None, use_last_good: bool) -> Selection:
    """Selects the configuration with the files that only the store has. An encrypted store can be read only after a
    configuration has named its key."""
    _restore_files(file)
    config, registry, notice = select_config(file, use_last_good)
    if config.bus.encrypt is not None and _restore_files(file):
        return select_config(file, use_last_good)
    return config, registry, notice


def _restore_files(file: Path | None) -> bool:
    """Lets features write the configuration files that only the store has. Returns whether any file was written."""
    written = [part.before_load(data_folder(file)) for part in call_hook(esb_cli)] if file is not None else []
    return any(written)


def select_config(file: Path | None, use_last_good: bool) -> Selection:
    """Selects the configuration to start with, and returns it with its plugins.

    That is the configuration on disk, or else the last good one: after a rollback, if signatures are missing or rules
    are broken, or if the files are invalid and `--last-good` is set. The third value says why the configuration on disk
    is not used. Ends with 2 if neither can run.
    """
    if file is not None:
        reason = rejection_reason(file)
        last_good = load_last_good(file) if reason else None
        if last_good is not None:
            return _fall_back(last_good, reason, "edit the files, so that they count again. Then: esb run")
    try:
        config, registry = load_config(file)
        if use_last_good or config.bus.start == "last-good":
            _check_opens(config, registry)
        if file is not None:
            last_good = _load_last_signed(file, config)
            if last_good is not None:
                return _fall_back(last_good, UNSIGNED_REASON, "esb plan")
        return _select_by_rules(config, registry)
    except NoFallback:
        raise
    except CommandError as error:
        return _replace_invalid(error, file, use_last_good)


def select_by_findings(selected: Selection, use_last_good: bool, broker: str | None = None) -> Selection:
    """Keeps the selected configuration, unless it is new and has blocking findings. It then counts as invalid."""
    config, registry, _ = selected
    if broker is not None:
        config = with_broker(broker, config)
    try:
        asyncio.run(require_answers(config, registry))
    except ConfigError as error:
        return _replace_invalid(CommandError(str(error), 2), config.file, use_last_good)
    return selected


def _replace_invalid(error: CommandError, file: Path | None, use_last_good: bool) -> Selection:
    """Selects the last good configuration if the command line or that configuration asks for it. Else raises the error
    of the files on disk."""
    last_good = load_last_good(file)
    if last_good is None or not (use_last_good or last_good[0].bus.start == "last-good"):
        raise error
    if last_good[0].errors:
        raise NoFallback(error.message, last_good[0], "correct the files, and test them with esb check") from error
    print_fault(error.message)
    print_fault("THE CONFIGURATION ON DISK IS INVALID: running the last valid one", logging.WARNING)
    return *last_good, "the configuration on disk is invalid: the last valid one is running"


class NoFallback(CommandError):
    """Ends a start that has no configuration to run.

    The configuration on disk is not used for a `reason`, and this release cannot run the last good one.
    """

    def __init__(self, reason: str, last_good: Config, next_step: str) -> None:
        error = last_good.errors[0]
        refusal = f"{error.code} not started: the configuration that ran last cannot run instead: {error.message}"
        super().__init__(f"{reason}\n{refusal}\n{format_next(next_step)}", 2)


def _fall_back(last_good: tuple[Config, Registry], reason: str, next_step: str) -> Selection:
    """Selects the last good configuration. If that cannot run, the start ends and names the `next_step`."""
    if last_good[0].errors:
        raise NoFallback(printable(reason), last_good[0], next_step)
    print_fault(f"THE CONFIGURATION ON DISK IS NOT USED: {printable(reason)}", logging.WARNING)
    return *last_good, reason


def _select_by_rules(config: Config, registry: Registry) -> Selection:
    """Selects the configuration on disk if it passes the files of rules, or else the last good configuration.

    A start must not be a way around the rules, and a bus that has run must always start again. So a start ends with 2
    only if it is the first, or if an upgrade has left no configuration to fall back on.
    """
    for rules in find_rules(config):
        last_good = load_last_good(config.file)
        if last_good is None:
            errors = rules.check(config, 0.0).errors  # no waiver has ended at that time
        elif last_good[0].hash == config.hash:
            continue
        else:
            errors = RuleVerdict(rules.check_change(config, last_good[0], time.time())).errors
        if errors:
            error = ConfigError(errors)
            if last_good is not None:
                reason = f"the configuration on disk does not pass {rules.file_name}: esb check"
                print_fault(str(error))
                return _fall_back(last_good, reason, "esb check")
            if not find_stores(config.data_folder):
                raise CommandError(str(error), 2)
    return config, registry, ""


def _load_last_signed(file: Path, config: Config) -> tuple[Config, Registry] | None:
    """The last configuration that ran, when it requires signatures that the one on disk lacks; else None."""
    if not config.bus.approve and _has_texts_of_last_good(config):
        return None
    last_good = load_last_good(file)
    if last_good is None or not last_good[0].bus.approve or last_good[0].hash == config.hash:
        return None
    for folder in find_stores(last_good[0].data_folder).values():
        with open_reader(folder) as reader:
            history = reader.query(read_history, 1)  # empty in the store of a worker that is still starting
            plans = reader.query(config_history.read_signers, last_good[0].hash, config.hash)
        was_running = bool(history) and history[0].plan.after == config.hash
        if was_running or any(len(keys) >= last_good[0].bus.approve for keys in plans.values()):
            return None
    return last_good


def _has_texts_of_last_good(config: Config) -> bool:
    """Whether the last configuration that ran has the same settings. This is much quicker than to load it."""
    snapshot = read_last_good(config.file)
    return snapshot is not None and snapshot.texts == config.file_texts


def _check_opens(config: Config, registry: Registry) -> None:
    """Opens contracts, maps and stylesheets, so that their errors count as an invalid configuration too."""
    problems = [item for item in asyncio.run(open_components(config, registry)) if item.severity == "error"]
    if problems:
        raise CommandError("\n".join(str(problem) for problem in problems), 2)
