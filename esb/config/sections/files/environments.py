"""Environments: `routes.prod.toml` beside `routes.toml` changes single values, and is selected by `$ESB_ENV`."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from esb.config.file_paths import ENVIRONMENT_VARIABLE, overlay_path
from esb.config.sections.files.overlay import ComponentNames, overlay_values
from esb.config.specs.components import Place
from esb.config.toml import keys
from esb.config.toml.diagnostics import Diagnostics, TomlFile, ValueLocation, suggest_name
from esb.errors import ConfigError, Problem

_FIXED_NAMES: Final = frozenset(
    {*keys.NAMED_SECTIONS, *keys.SINGLE_SECTIONS}
    - {"secrets", "auth", "user", "group", "listener", "retry", "alert", "notify"}
)
"""Sections to which an environment may add no names. It may add secrets, logins, users, groups, listeners, retry
policies and alerts."""
_NOT_OVERRIDABLE: Final = frozenset({"include", "test", "waive"})


def missing_overlay_error(file: Path, environment: str) -> ConfigError:
    """The error for an environment without a file."""
    found = sorted(file.parent.glob(f"{file.stem}.*{file.suffix}"))
    names = [path.name[len(file.stem) + 1 : -len(file.suffix)] for path in found]
    message = f'file not found: {overlay_path(file, environment).name}, for the environment "{environment}"'
    hint = f"--env and {ENVIRONMENT_VARIABLE} select the environment: {suggest_name(environment, names)}"
    return ConfigError(Problem("E270", message, hint, file=str(file), line=1, column=1))


class Overlay(Struct, frozen=True):
    """The values of one environment, which override the configuration. `components` are the kinds and names of all
    adapters."""

    source: TomlFile
    diagnostics: Diagnostics
    components: ComponentNames

    def apply(self, merged: Mapping[str, Any], content: Mapping[str, Any]) -> dict[str, Any]:
        """Returns the configuration with the values of the environment. Values that it may not set are reported and
        left out."""
        allowed = {
            key: self._without_unknown_names(merged, key, value)
            for key, value in content.items()
            if self._is_allowed(key)
        }
        return overlay_values(
            merged,
            allowed,
            (),
            lambda place: ValueLocation(self.source, place),
            self.diagnostics.source_map,
            self.components,
        )

    def _is_allowed(self, key: str) -> bool:
        if key in _NOT_OVERRIDABLE:
            self._report((key,), f"{key} cannot be changed by an environment", "write it in the main configuration")
        return key not in _NOT_OVERRIDABLE

    def _without_unknown_names(self, merged: Mapping[str, Any], key: str, value: Any) -> Any:
        """Reports and removes names that the configuration does not have."""
        known = merged.get(key, {})
        if not isinstance(value, dict) or not isinstance(known, dict):
            return value
        for name in ("plugins", "library"):
            if key == "bus" and name in value:
                message = f"[bus] {name} cannot be changed by an environment"
                self._report((key, name), message, "write it in the main configuration")
        if key not in _FIXED_NAMES:
            return value
        for name in value.keys() - known.keys():
            self._report((key, name), f'the configuration has no {key} "{name}"', suggest_name(name, known))
        return {name: item for name, item in value.items() if name in known}

    def _report(self, path: Place, message: str, hint: str) -> None:
        place: Place = ("overlay", *path)
        self.diagnostics.source_map.add(place, self.source, path)
        self.diagnostics.add(place, "E271", message, hint, key=True)
