"""Decides which sources and targets survive a reload of the configuration, and which changes need a restart. Pure."""

import re
from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import fields, replace

from esb.config.file_paths import suggest_environment
from esb.config.lint.remotes import list_secret_names
from esb.config.model import Config
from esb.config.specs.components import ComponentSpec, SourceSpec
from esb.config.specs.targets import TargetSpec
from esb.config.tools.addresses import describe_environment_move
from esb.errors import Problem
from esb.expressions.library.encoding_functions import SIGNING_PREFIX

NO_RESTART: Final = ("start", "canary", "page_url", "drafts_allow", "typed_times", "homes", "planners", "broker_tls")
"""Keys of `[bus]` that can change without a restart: the next start, canary trial, draft or command uses them."""

_SERVER_FROM_VARIABLE: Final = re.compile(r"://(?:[^/?{]|\{[^}]*\})*\{[^}]*\bvar\b")
"""Matches an address such as `https://{var.host}/orders`. A lane reads these variables when it opens."""


def find_restart_problems(before: Config, after: Config, moved: Mapping[str, str]) -> list[Problem]:
    """The changes that need a restart, and the errors in `moved` (removed targets and the targets that take over their
    deliveries)."""
    problems = []
    for field in fields(after.bus):
        name = field.encode_name
        if name not in NO_RESTART and getattr(before.bus, field.name) != getattr(after.bus, field.name):
            message = f"[bus] {name} cannot change while the bus runs"
            problems.append(after.locate(("bus", name), Problem("E260", message, "restart the bus")))
    for name in {**before.listeners, **after.listeners}:
        is_reported = name == "default" and before.bus.http != after.bus.http
        if not is_reported and before.listeners.get(name) != after.listeners.get(name):
            message = f"[listener.{name}] cannot change while the bus runs"
            problems.append(after.locate(("listener", name), Problem("E260", message, "restart the bus")))
    if move := describe_environment_move(before, after):
        hint = f"to move the bus, restart it with --switch-env, and {suggest_environment(after.environment)}"
        problems.append(Problem("S574", f"the environment cannot change while the bus runs: {move}", hint))
    for old, new in moved.items():
        if old not in before.targets or old in after.targets:
            problems.append(Problem("E261", f"{old} is not a removed target: it has no deliveries to move"))
        elif new not in after.targets:
            problems.append(Problem("E261", f"the deliveries for {old} cannot move to {new}: there is no such target"))
    return problems


def same_target(before: Config, after: Config, name: str) -> bool:
    """Whether the lane of a target stays open. Settings that only planning uses, and the retry policy, can change while
    it is open."""
    old = before.targets.get(name)
    new = after.targets.get(name)
    if old is None or new is None:
        return False
    if before.var != after.var and _SERVER_FROM_VARIABLE.search(str(new.main_value)):
        return False
    return _lane_settings(old) == _lane_settings(new) and _same_inputs(before, old, after, new)


def targets_to_open(before: Config, after: Config) -> list[TargetSpec]:
    """The new and changed targets, for which a running bus opens a lane."""
    return [spec for name, spec in after.targets.items() if not same_target(before, after, name)]


def _lane_settings(spec: TargetSpec) -> TargetSpec:
    return replace(spec, do=(), expires=None, about="", owner="", backlog=None, paused=None, retry="", was=None)


def same_source(before: Config, old: SourceSpec, after: Config, new: SourceSpec) -> bool:
    """Whether a source can stay open at a reload, because neither it nor the shared settings that it uses have
    changed.
    """
    return old == new and _same_inputs(before, old, after, new)


def same_login(before: Config, after: Config, name: str) -> bool:
    """Whether an `[auth.NAME]` keeps its settings and the locations of its secrets, so that its tokens stay valid."""
    return _login_inputs(before, name) == _login_inputs(after, name)


def locate_secrets(config: Config, settings: object) -> dict[str, str | None]:
    """Returns the location of each secret that these settings name."""
    return {name: config.secrets.get(name) for name in list_secret_names(settings)}


def _login_inputs(config: Config, name: str) -> object:
    login = config.auth.get(name)
    return None if login is None else (replace(login, place=()), locate_secrets(config, login))


def _same_inputs(before: Config, old: ComponentSpec, after: Config, new: ComponentSpec) -> bool:
    return _shared_inputs(before, old) == _shared_inputs(after, new) and not _may_miss_secret(before, after, new)


def _may_miss_secret(before: Config, after: Config, spec: ComponentSpec) -> bool:
    """Whether a secret has changed that a component may read although its options do not name it.

    A variable may name a signing key, and a plugin that is not trusted any secret. A new secret is meant for the
    sections that name it, if there are any.
    """
    if spec.component.trusted and "hmac(" not in str(spec.options):
        return False
    changed = {name for name, _ in after.secrets.items() - before.secrets.items()}
    if spec.component.trusted or not changed:
        return any(name.startswith(SIGNING_PREFIX) for name in changed)
    return not changed.isdisjoint(before.secrets) or not changed <= list_secret_names(after.raw_values)


def _may_use_namespaces(spec: ComponentSpec) -> bool:
    """Whether a component may write XML, read it with prefixes, or evaluate an XPath."""
    has_format = getattr(spec, "batch", None) is not None or spec.option("codec_options") is not None
    return not spec.component.trusted or has_format or "arranges xml" in spec.traits or "xpath" in str(spec.options)


def _shared_inputs(config: Config, spec: ComponentSpec) -> Any:
    """The shared settings that a component can have read when it was opened. One that is not trusted can have read
    any of them."""
    login = _login_inputs(config, getattr(spec, "auth", None) or "")
    contracts = "" if spec.component.check_files is None else config.contracts_hash
    namespaces = config.namespaces if _may_use_namespaces(spec) else {}
    shared = locate_secrets(config, spec.options), namespaces, contracts, login
    if spec.component.trusted:
        return shared
    maps = {name: item.entries for name, item in config.maps.items()}
    return *shared, config.var, maps, config.lookups, config.decisions
