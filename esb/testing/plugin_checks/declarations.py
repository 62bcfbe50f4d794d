"""The rules that let `esb check` know an adapter: its files, its location, its secrets and its promises."""

import math
import re
from collections.abc import Iterator
from typing import Any, Final, get_args

from msgspec.structs import fields

from esb.clock import SystemClock
from esb.config.lint.component_files import check_component_files
from esb.config.lint.named_files import find_missing_files
from esb.config.lost_responses import is_repeat_harmless
from esb.config.specs.components import ComponentSpec
from esb.engine.routing.component_services import BusServices
from esb.errors import ConfigError
from esb.network.tls import Tls
from esb.plugin.declarations.location import Location
from esb.plugin.option_types import Secret
from esb.testing.plugin_checks.examples import Example
from esb.testing.plugin_checks.findings import Violation
from esb.testing.plugin_checks.trial import ComponentTrial

MISSING_FILE: Final = "missing-file.pem"
_FILE_OPTION: Final = re.compile(r"(.+_)?(ca|cert|certificate|keystore|truststore|known_hosts)|.+_file")
_SECRET_OPTION: Final = re.compile(r"(.+_)?(password|passphrase|secret|token|api_key)")


def check_declarations(trial: ComponentTrial) -> None:
    """Checks that a source or a target declares its files, location, secrets, servers and promises. Opens nothing."""
    with trial.report.rule("esb check names a file that is missing") as seen:
        seen += _try_missing_files(trial)
    with trial.report.rule("esb check finds a route that feeds itself") as seen:
        seen.append(_try_locations(trial))
    with trial.report.rule("the name of a secret is never sent in its place"):
        _try_secret_names(trial)
    with trial.report.rule("esb check finds a login without TLS") as seen:
        seen.append(_try_remotes(trial))
    with trial.report.rule("esb check asks about what may be doubled or lost") as seen:
        spec = trial.spec(Example(trial.component).load(trial.new_folder(), trial.registry))
        seen.append(_try_repeated_deliveries(spec) if trial.component.kind == "target" else _try_repeated_items(spec))
        _try_confirmation(trial, spec)


def _options_of_type(trial: ComponentTrial, kind: type) -> Iterator[str]:
    """Yields the option keys of the checked component whose type is exactly `kind`, or a union with it."""
    for item in fields(trial.component.options):
        if kind is item.type or kind in get_args(item.type):
            yield trial.component.name if item.name == trial.component.main else item.encode_name


def _count_problems(trial: ComponentTrial, options: dict[str, Any]) -> float:
    """The problems that `esb check` finds with the files of these options; infinite when it refuses them."""
    try:
        config = Example(trial.component).change(options).load(trial.new_folder(), trial.registry)
    except ConfigError:
        return math.inf
    services = BusServices(config, trial.registry, SystemClock())
    return len(find_missing_files(config)) + len(check_component_files(config, services.context))


def _try_missing_files(trial: ComponentTrial) -> list[str]:
    tried: dict[str, Any] = {key: MISSING_FILE for key in _options_of_type(trial, str) if _FILE_OPTION.fullmatch(key)}
    tried |= {key: {"ca": MISSING_FILE} for key in _options_of_type(trial, Tls)}
    if not tried:
        return ["no option names a file"]
    given = Example(trial.component).options
    for key, value in tried.items():
        if (
            _count_problems(trial, {key: value})
            <= _count_problems(trial, {key: None} if key in given else {})
            < math.inf
        ):
            raise Violation(
                f"the check is silent about {key} when its file is missing. "
                "Write reach=lambda options: Reach(reads=[...])"
            )
    return list(tried)


def _try_locations(trial: ComponentTrial) -> str:
    component = trial.component
    other = trial.registry.components.get(("source" if component.kind == "target" else "target", component.name))
    if other is None:
        return "it has only one direction"
    if component.locations is None:
        if other.locations is not None:
            raise Violation(f"only the {other.kind} declares its locations, so they cannot be compared")
        return "by its options"
    found = list(component.locations(trial.spec(Example(component).load(trial.new_folder(), trial.registry)).options))
    if not all(isinstance(item, Location) for item in found):
        raise Violation("locations must give a list of Location")
    return "by its locations"


def _try_remotes(trial: ComponentTrial) -> str:
    component = trial.component
    if component.calls is not None:
        return "by its calls"
    sent = [key for key in _options_of_type(trial, Secret) if key not in component.private_keys]
    if sent and not component.trusted:
        raise Violation(
            f"esb cannot see whether {sent[0]} goes to another machine without TLS. Write "
            "calls=lambda options, context: [Remote(host, port, is_encrypted)], or [] if it connects to no system"
        )
    return "it sends no secret"


def _try_secret_names(trial: ComponentTrial) -> None:
    for key in _options_of_type(trial, str):
        if _SECRET_OPTION.fullmatch(key):
            raise Violation(f"the option {key} is a plain string. Give it the type Secret, and call context.secret")


def _try_repeated_deliveries(spec: ComponentSpec) -> str:
    if not is_repeat_harmless(spec.component, spec.options):
        return 'users must write safe_to_repeat. Declare idempotent="yes" only if a repeat surely has no effect'
    if "broker" in spec.traits:
        raise Violation('the consumers of a broker get a repeat too. Declare idempotent="by id" or "no"')
    return "it declares that a repeat has no effect"


def _try_repeated_items(spec: ComponentSpec) -> str:
    if not spec.traits.isdisjoint(("repeated items", "repeated lists")):
        return "users must write once"
    return 'it brings each item once. If each run brings all items again, declare the trait "repeated items"'


def _try_confirmation(trial: ComponentTrial, spec: ComponentSpec) -> None:
    """Requires the trait "unconfirmed" if the sample shows a protocol without answers. A source that polls needs none,
    and neither does a target that calls no other system.
    """
    component = trial.component
    if component.kind == "source":
        is_silent = not trial.sample.verdicts and "polls" not in spec.traits and component.rereads is None
    else:
        is_silent = set(trial.sample.moves) == {"yes"} and component.calls is not None
    if is_silent and "unconfirmed" not in spec.traits:
        raise Violation('its protocol has no confirmation. Declare traits=lambda options: ["unconfirmed"]')
