"""Rules that a valid configuration must pass too. Features give them through the hook `esb_check`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from esb.config.model import Config
from esb.errors import ConfigError, Problem
from esb.hooks import call_hook, esb_check


class Verdict(NamedTuple):
    """The errors and warnings of the rules, and the breaches that waivers cover."""

    problems: Sequence[Problem] = ()
    waived: Sequence[Problem] = ()

    @property
    def errors(self) -> list[Problem]:
        return [problem for problem in self.problems if problem.severity == "error"]


class Rules(NamedTuple):
    """The rules of one file beside the configuration. Rules that only warn need no file, and have "" as its name."""

    file_name: str
    check: Callable[[Config, float], Verdict]
    """Returns the verdict at a time."""
    require_no_new_breach: Callable[[Config, Config | None], None]
    """The check of a start. Raises ConfigError for breaches that the second, earlier configuration does not have."""


def find_rules(config: Config) -> list[Rules]:
    """The rules that count for a configuration."""
    return call_hook(esb_check, config=config)


def check_rules(config: Config, now: float) -> Verdict:
    """The verdict of all rules at a time."""
    found = [rules.check(config, now) for rules in find_rules(config)]
    return Verdict([item for one in found for item in one.problems], [item for one in found for item in one.waived])


def require_rules(config: Config, now: float) -> None:
    """Raises ConfigError when the configuration must not be applied."""
    if errors := check_rules(config, now).errors:
        raise ConfigError(errors)
