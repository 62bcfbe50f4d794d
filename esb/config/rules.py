"""Rules that a valid configuration must pass too. Features give them through the hook `esb_check`."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from esb.config.model import Config
from esb.errors import ConfigError, Problem
from esb.hooks import call_hook, hook_spec


class RulesBroken(ConfigError):
    """Raised for a valid configuration that breaks the further rules of a feature, such as the policy file."""


class RuleVerdict(NamedTuple):
    """The result of checking a configuration against further rules, such as the policy file: the errors and warnings,
    and the breaches that waivers cover.
    """

    problems: Sequence[Problem] = ()
    waived: Sequence[Problem] = ()

    @property
    def errors(self) -> list[Problem]:
        return [problem for problem in self.problems if problem.severity == "error"]


class Rules(NamedTuple):
    """Further rules that a feature checks on a valid configuration, such as those of the policy file.

    `file_name` is their file beside the configuration.
    """

    file_name: str
    check: Callable[[Config, float], RuleVerdict]
    """Returns the verdict at a time."""
    list_worsened: Callable[[Config, Config], Sequence[Problem]] = lambda config, before: ()
    """Returns the problems that count against a change although the second, earlier configuration has them too."""

    def check_change(self, config: Config, before: Config, now: float) -> list[Problem]:
        """Returns the violations of these rules that are new in `config`, or worse than in `before`."""
        problems = self.check(config, now).problems
        if not problems:
            return []
        known = {(item.code, item.message) for item in self.check(before, now).problems}
        known -= {(item.code, item.message) for item in self.list_worsened(config, before)}
        return [item for item in problems if (item.code, item.message) not in known]


@hook_spec
def esb_check(config: Config) -> Rules | None:
    """Returns the rules that a configuration must pass in `esb check`, in each change, and at a start."""


def find_rules(config: Config) -> list[Rules]:
    """Collects the further rules for a configuration, such as the policy file, from the hook `esb_check`."""
    return call_hook(esb_check, config=config)


def check_rules(config: Config, now: float) -> RuleVerdict:
    """Checks a configuration against the further rules of all features, such as the policy file, at the time `now`."""
    found = [rules.check(config, now) for rules in find_rules(config)]
    return RuleVerdict([item for one in found for item in one.problems], [item for one in found for item in one.waived])


def require_rules(config: Config, before: Config | None, now: float) -> list[Problem]:
    """Returns the warnings that a change brings, and raises RulesBroken for its errors. A rule that `before` breaks in
    the same way refuses nothing. `before` must have its own files: those on disk may be the changed ones."""
    if before is None:
        problems = list(check_rules(config, now).problems)
    else:
        problems = [item for rules in find_rules(config) for item in rules.check_change(config, before, now)]
    if errors := RuleVerdict(problems).errors:
        raise RulesBroken(errors)
    return problems
