"""Decides whether two configurations send to the same places. Pure."""

from typing import Final

from esb.config.file_paths import describe_environment
from esb.config.lint.remotes import list_secret_names, read_address_settings
from esb.config.model import Config
from esb.config.ways import targets_of
from esb.errors import join_first

_MAX_NAMED_TARGETS: Final = 5


def describe_environment_move(before: Config, after: Config) -> str:
    """Says which targets get other addresses because the environment differs. Returns "" if none does."""
    if before.environment == after.environment:
        return ""
    moved = {name for name in after.targets if name in before.targets and _has_moved(before, after, name)}
    moved |= _list_new_receivers(before, after)
    if not moved:
        return ""
    names = sorted(after.names.shown("target", name) for name in moved)
    return (
        f"with {describe_environment(after.environment)} in place of {describe_environment(before.environment)}, "
        f"messages would go to other addresses: {join_first(names, _MAX_NAMED_TARGETS)}"
    )


def _has_moved(before: Config, after: Config, target: str) -> bool:
    is_in_secret = str(after.targets[target].main_value).startswith("secret:")  # each environment has its own value
    return is_in_secret or _identify_account(before, target) != _identify_account(after, target)


def _identify_account(config: Config, target: str) -> list[object]:
    """Returns the address of a target with its login and the broker that has its queue.

    The login counts, because many providers have one host for tests and production, and tell them apart by the key.
    """
    spec = config.targets[target]
    settings = read_address_settings(config, spec)
    login = config.raw_values.get("auth", {}).get(spec.auth)
    secrets = {name: config.secrets.get(name) for name in list_secret_names([settings, login])}
    return [settings, login, secrets, config.raw_values.get("bus", {}).get("broker")]


def _list_new_receivers(before: Config, after: Config) -> set[str]:
    """Returns the targets that an existing route has not sent to before."""
    found = set()
    for name in before.routes.keys() & after.routes.keys():
        known = {target.name for target in targets_of(before, [before.routes[name]])}
        found |= {target.name for target in targets_of(after, [after.routes[name]])} - known
    return found
