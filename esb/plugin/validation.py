"""Collects the components and functions of one plugin and checks them. Every error names the plugin."""

import inspect
import re
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, get_args, get_type_hints

import msgspec
import pluggy
from msgspec import Struct

from esb.errors import ConfigError, Problem, failing_line
from esb.expressions.checks.suggestions import did_you_mean
from esb.plugin.callers import Authenticator
from esb.plugin.component import RESERVED_KEYS, TRAITS, Component, Kind
from esb.plugin.declarations.effects import StepEffect
from esb.plugin.members import AdapterMembers, StepMembers
from esb.plugin.renamed_members import refuse_renamed_members
from esb.plugin.renames import describe_fault
from esb.plugin.secret_readers import BUILT_IN_SCHEMES, SecretReader

PLUGIN_API_VERSION = 1
HOOK_KINDS: Mapping[str, Kind] = frozendict(
    esb_codecs="codec",
    esb_steps="step",
    esb_sources="source",
    esb_targets="target",
)
AUTHENTICATORS_HOOK = "esb_authenticators"
FUNCTIONS_HOOK = "esb_functions"
SECRETS_HOOK = "esb_secrets"
_ALLOWED_VALUES = {
    name: get_args(hint) for name, hint in get_type_hints(Component).items() if name in ("idempotent", "placement")
}


class Contributions(Struct):
    """The components and functions of one plugin. `api` is the plugin API that its components declare. The name of
    a module stands for a component that is not imported yet."""

    components: dict[tuple[Kind, str], Component[Any] | str] = {}
    functions: dict[str, Callable[..., Any]] = {}
    api: int | None = None
    authenticators: dict[str, Authenticator] = {}
    secret_readers: dict[str, SecretReader] = {}

    @property
    def names(self) -> tuple[str, ...]:
        """The names with their kind: `target fax`, `function xpath`."""
        return (
            *(f"{kind} {name}" for kind, name in self.components),
            *(f"function {name}" for name in self.functions),
            *(f"authenticator {name}" for name in self.authenticators),
            *(f"secret {name}" for name in self.secret_readers),
        )

    def withdraw(self, names: Collection[str]) -> None:
        """Removes the components and functions of these names."""
        self.components = {key: item for key, item in self.components.items() if " ".join(key) not in names}
        self.functions = {name: item for name, item in self.functions.items() if f"function {name}" not in names}


def check_hooks(manager: pluggy.PluginManager, plugin: object, name: str) -> None:
    """Raises ConfigError for a misspelt hook and for one without `@hook`. pluggy ignores both silently."""
    hook_names = {*HOOK_KINDS, AUTHENTICATORS_HOOK, FUNCTIONS_HOOK, SECRETS_HOOK}
    for attribute in dir(plugin):
        if attribute.startswith("esb_") and attribute not in hook_names and callable(getattr(plugin, attribute)):
            hint = f"{did_you_mean(attribute, hook_names)} hooks are {', '.join(sorted(hook_names))}".strip()
            raise ConfigError(Problem("E134", f"{name}: there is no hook named {attribute}", hint))
        if attribute in hook_names and manager.parse_hookimpl_opts(plugin, attribute) is None:
            text = f"{name}: {attribute} has no @hook above it, and would never be called"
            raise ConfigError(Problem("E134", text, "write @hook above it (from esb import hook)"))
    manager.check_pending()


def collect_contributions(manager: pluggy.PluginManager, plugin: str, contributions: Contributions) -> None:
    """Adds the results of the plugin's hooks to `contributions`. Raises ConfigError at the first broken rule."""
    for hook, kind in HOOK_KINDS.items():
        for component in _call_hook(manager, hook, plugin):
            if isinstance(component, Component):
                contributions.api = component.api
            _check_component(component, kind, plugin)
            contributions.components[(kind, component.name)] = component
    for functions in _call_hook(manager, FUNCTIONS_HOOK, plugin, each=False):
        contributions.functions.update(functions)
    for authenticators in _call_hook(manager, AUTHENTICATORS_HOOK, plugin, each=False):
        contributions.authenticators.update(authenticators)
    for readers in _call_hook(manager, SECRETS_HOOK, plugin, each=False):
        for scheme, reader in readers.items():
            _check_secret_reader(scheme, reader, plugin)
        contributions.secret_readers.update(readers)


def _check_secret_reader(scheme: object, reader: object, plugin: str) -> None:
    """Raises ConfigError if the scheme is reserved or malformed, or if the reader is no plain function."""
    if scheme in (*BUILT_IN_SCHEMES, "secret") or not re.fullmatch(r"[a-z][a-z0-9-]*", str(scheme)):
        raise ConfigError(Problem("E137", f'{plugin}: "{scheme}" cannot be a scheme of secrets', "rename it"))
    if not callable(reader) or inspect.iscoroutinefunction(reader):
        raise ConfigError(Problem("E135", f'{plugin}: the reader of "{scheme}" is not a plain function'))


def _call_hook(manager: pluggy.PluginManager, hook: str, plugin: str, *, each: bool = True) -> list[Any]:
    """Calls a hook of one plugin, and returns the items of its result.

    Without `each` the result is a mapping, which becomes a single item. Raises ConfigError when the hook fails.
    """
    items: list[Any] = []
    for implementation in getattr(manager.hook, hook).get_hookimpls():
        if implementation.plugin_name != plugin:
            continue
        try:
            result: Any = implementation.function()
            items += list(result) if each else [dict(result)]
        except (Exception, SystemExit) as error:
            line = failing_line(implementation.function.__code__.co_filename, error)
            text = f"{plugin}: its {hook} failed: {describe_fault(error)}{line}"
            raise ConfigError(Problem("E135", text, "fix this line, then esb plugin check FILE")) from error
    return items


def _check_component(component: Component[Any], kind: Kind, plugin: str) -> None:
    """Raises ConfigError for a declaration with a wrong type, kind, API version or value, or with a reserved name."""
    if not isinstance(component, Component):
        raise ConfigError(
            Problem("E135", f"{plugin} returns a {type(component).__name__} as a {kind}", "return Components")
        )
    if component.kind != kind:
        raise ConfigError(Problem("E135", f'{plugin}: "{component.name}" says it is a {component.kind}, not a {kind}'))
    if component.api != PLUGIN_API_VERSION:
        raise ConfigError(
            Problem(
                "E136",
                f'{plugin}: "{component.name}" is written for plugin API {component.api}, but this esb has '
                f"{PLUGIN_API_VERSION}",
            )
        )
    for field, allowed in _ALLOWED_VALUES.items():
        if (value := getattr(component, field)) not in allowed:
            hint = "write " + " or ".join(f'"{word}"' for word in allowed)
            raise ConfigError(Problem("E135", f'{plugin}: "{component.name}" has {field}={value!r}', hint))
    fields = set(component.options.__struct_encode_fields__)
    if component.main not in component.options.__struct_fields__:
        raise ConfigError(
            Problem("E135", f'{plugin}: "{component.name}" has no option named by main "{component.main}"')
        )
    if reserved := ({component.name} | (fields - {component.main})) & RESERVED_KEYS[kind]:
        raise ConfigError(
            Problem(
                "E137", f'{plugin}: "{component.name}" uses {sorted(reserved)}, which belongs to the bus', "rename it"
            )
        )


_OPTIONS_NEEDED: Final = frozendict(
    read=("codec_options",),
    written=("codec_options",),
    parts=("once", "keys", "keep"),
    subscription=("topic", "start", "begin", "bus"),
)
"""The options that the bus reads of a component with this effect on the body, or with this trait."""


def declaration_fault(component: Component[Any], options: Any) -> str:
    """Returns the fault in the traits or the effect that a component declares for these options, or "" when there is
    none."""
    declared: list[str] = [] if component.traits is None else list(component.traits(options))
    if unknown := [trait for trait in declared if trait not in TRAITS]:
        return f'declares the unknown trait "{unknown[0]}"'
    if component.effect is not None:
        effect: object = component.effect(options)
        if not isinstance(effect, StepEffect):
            return f"declares a {type(effect).__name__} as its effect, not a StepEffect"
        try:
            msgspec.convert(msgspec.structs.asdict(effect), StepEffect)
        except msgspec.ValidationError as error:
            return f"declares a wrong effect: {error}"
        declared.append(effect.body)
    options_class = (
        component.options
    )  # not the value: its properties may raise before the component's own check has run
    missing = [
        (word, name) for word in declared for name in _OPTIONS_NEEDED.get(word, ()) if not hasattr(options_class, name)
    ]
    return next((f'declares "{word}", but has no option {name}' for word, name in missing), "")


def check_opened(component: Component[Any], opened: object) -> None:
    """Raises OptionError if a member of an opened component has a wrong type, or its former name."""
    if component.kind == "target":
        AdapterMembers.of(opened)
    if component.kind == "target" and component.targets is not None:
        refuse_renamed_members(opened, "AdapterMembers")
    if component.kind == "step":
        refuse_renamed_members(opened, "StepMembers")
        StepMembers.of(opened)
    if component.stateful:
        refuse_renamed_members(opened, "Fold")
    if component.asks is not None:
        refuse_renamed_members(opened, "RemoteStep")
