"""Refuses a new configuration that has blocking findings. A stored configuration is never refused for them."""

from collections.abc import Iterable
from datetime import datetime

from esb.admin.changes.trial_components import open_components
from esb.clock import SystemClock
from esb.config.head import bus_time_zone
from esb.config.model import Config
from esb.config.sections.waivers import UNUSED_WAIVER, apply_waivers
from esb.errors import ConfigError, Problem
from esb.plugin.registry import Registry


async def require_answers(config: Config, registry: Registry) -> list[Problem]:
    """Checks that each blocking finding of a configuration has an answer. They are the same as in `esb check`.

    Raises ConfigError with all blocking findings that have no answer. Returns the warnings that remain.
    """
    if config.snapshot_folder is not None:
        return []
    return _judge(await _find_warnings(config.written, registry), config.written)


async def require_answers_and_no_errors(written: Config, registry: Registry) -> None:
    """Opens all components once. Raises ConfigError like `require_answers`, or else with their errors."""
    opened = await open_components(written, registry)
    if written.snapshot_folder is None:
        _judge([*written.warnings, *(item for item in opened if item.severity != "error")], written)
    if errors := [item for item in opened if item.severity == "error"]:
        raise ConfigError(errors)


async def require_table_answers(edited: Config, running: Config, registry: Registry) -> None:
    """Checks that the edit of a table brings no new blocking findings. Raises ConfigError with the new ones.

    After a rollback the running configuration may have others, which the editor of a table cannot answer.
    """
    warnings = await _find_warnings(edited.written, registry)
    if any(item.severity == "error" for item in _without_waived(warnings, edited.written)):
        known = {(item.code, item.message) for item in await _find_warnings(running.written, registry)}
        _judge([item for item in warnings if (item.code, item.message) not in known], edited.written)


def list_warnings(config: Config) -> list[Problem]:
    """Returns the warnings of the loader that no waiver covers."""
    return _without_waived(config.warnings, config.written)


async def _find_warnings(written: Config, registry: Registry) -> list[Problem]:
    opened = await open_components(written, registry, only_findings=True)
    warnings = [problem for problem in opened if problem.severity != "error"]  # the bus raises the errors as it opens
    return [*written.warnings, *warnings]


def _judge(warnings: Iterable[Problem], config: Config) -> list[Problem]:
    remaining = _without_waived(warnings, config)
    if findings := [item for item in remaining if item.severity == "error"]:
        raise ConfigError(findings)
    return remaining


def _without_waived(warnings: Iterable[Problem], config: Config) -> list[Problem]:
    today = datetime.fromtimestamp(SystemClock().now(), bus_time_zone(config)).date()
    remaining = apply_waivers(list(dict.fromkeys(warnings)), config, today).remaining
    remaining = config.source_map.without_repeats(remaining)
    return [item for item in remaining if item.code != UNUSED_WAIVER]  # only `esb check` looks for every warning
