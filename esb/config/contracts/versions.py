"""The versions of a contract (`contracts/NAME.toml`): which older ones are accepted, until when, and which maps convert
them to the next version."""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Final, Literal

import msgspec
from msgspec import Struct

from esb.config.contracts.contract import Contract
from esb.config.contracts.field_list import is_blocking
from esb.config.toml import structs as values
from esb.config.toml import syntax
from esb.config.toml.diagnostics import Diagnostics, SourceMap, TomlFile, suggest_name
from esb.errors import ConfigError, Problem
from esb.message.message import Message
from esb.message.shapes.shape import either
from esb.plugin.sources import Version, dated_version

_DIGITS: Final = re.compile(r"(\d+)")


class VersionSpec(Struct, frozen=True, forbid_unknown_fields=True):
    """The settings of an older version of a contract. `sunset` is the last day on which it is accepted. `upcast` is the
    `[map.NAME]` that converts it to the next version. From the day `deprecated` on senders should use a newer one.
    """

    sunset: date | None = None
    deprecated: date | None = None
    upcast: str = ""


class VersionPolicy(Struct, frozen=True, forbid_unknown_fields=True):
    """The content of `contracts/NAME.toml`: the older versions that are accepted. `compat` is the compatibility that
    each version promises with the one before.
    """

    about: str = ""
    compat: Literal["backward", "forward", "full"] | None = None
    version: Mapping[str, VersionSpec] = {}


def read_version_policy(file: Path, names: Sequence[str]) -> tuple[VersionPolicy, Diagnostics]:
    """Reads `contracts/NAME.toml`, and returns its policy with the diagnostics that find places in it. `names` are all
    existing contracts. Raises ConfigError with all errors.
    """
    text = syntax.decode(file.read_bytes(), str(file))
    diagnostics = Diagnostics(SourceMap())
    diagnostics.source_map.main = TomlFile(str(file), file.parent, text)
    document = syntax.parse(text, str(file))
    if section := next((key for key in ("field", "rule") if key in document), ""):
        hint = f'name the file {file.stem}@1.toml, and write check = "{file.stem}@1"'
        diagnostics.add((section,), "E371", "the file of a contract needs a version in its name", hint, key=True)
        raise ConfigError(diagnostics.sorted())
    policy = values.convert(document, VersionPolicy, (), diagnostics)
    if policy is None:
        raise ConfigError(diagnostics.sorted())
    versions = [name.partition("@")[2] for name in names if name.partition("@")[0] == file.stem]
    for version in policy.version:
        if version not in versions:
            message = f'there is no contract "{file.stem}@{version}"'
            diagnostics.add(("version", version), "E371", message, suggest_name(version, versions), key=True)
    for version, spec in policy.version.items():
        if spec.sunset and spec.deprecated and spec.sunset < spec.deprecated:
            hint = f"write a date from {spec.deprecated} on"
            diagnostics.add(("version", version, "sunset"), "E371", "sunset is before deprecated", hint)
    if diagnostics.problems:
        raise ConfigError(diagnostics.sorted())
    return policy, diagnostics


def sort_versions(names: Sequence[str]) -> list[str]:
    """Sorts `NAME@VERSION`, the oldest first. Numbers in a version are compared as numbers."""
    return sorted(names, key=_sort_key)


def _sort_key(name: str) -> list[str | int]:
    """The version as alternating texts and numbers."""
    return [int(part) if part.isdigit() else part for part in _DIGITS.split(name.partition("@")[2])]


def upcast_maps(folder: Path) -> frozenset[str]:
    """All maps that convert versions in this folder. Invalid files are skipped: `esb check` reports them."""
    return frozenset(version.upcast for version in _older_versions(folder).values())


def version_sunsets(folder: Path) -> dict[str, date]:
    """The last day of each version in this folder that has one, by `NAME@VERSION`."""
    return {name: version.sunset for name, version in _older_versions(folder).items() if version.sunset}


def _older_versions(folder: Path) -> dict[str, VersionSpec]:
    versions: dict[str, VersionSpec] = {}
    for file in sorted(folder.glob("*.toml")):
        with suppress(ConfigError, OSError, msgspec.ValidationError):
            if "@" not in file.name:
                policy = msgspec.convert(syntax.parse(file.read_text("utf-8"), str(file)), VersionPolicy)
                versions |= {f"{file.stem}@{name}": version for name, version in policy.version.items()}
    return versions


class AcceptedVersion(Struct, frozen=True):
    """An accepted version. `upcasts` are the maps that convert it to the newest one, in order."""

    contract: Contract
    sunset: date | None = None
    upcasts: tuple[str, ...] = ()
    deprecated: date | None = None

    @property
    def dated(self) -> Version:
        """The name of the version with its days of deprecation and sunset, as senders are told."""
        return dated_version(self.contract.name, self.deprecated, self.sunset)


def accepted_versions(
    policy: VersionPolicy, names: Sequence[str], get: Callable[[str], Contract]
) -> tuple[AcceptedVersion, ...]:
    """The newest version and the versions that the policy names, the newest first."""
    accepted: list[AcceptedVersion] = []
    upcasts: tuple[str, ...] = ()
    for name in reversed(sort_versions(names)):
        spec = policy.version.get(name.partition("@")[2])
        if spec is not None and spec.upcast and accepted:
            upcasts = (spec.upcast, *upcasts)
        if spec is not None or not accepted:
            days = spec or VersionSpec()
            accepted.append(AcceptedVersion(get(name), days.sunset, upcasts, days.deprecated))
    return tuple(accepted)


class VersionedContract(Contract):
    """A contract with several versions. A message must be valid by one of them."""

    def __init__(self, name: str, file: Path, versions: Sequence[AcceptedVersion]) -> None:
        newest = versions[0].contract
        files = [file, *(path for version in versions for path in version.contract.files)]
        self.versions = tuple(versions)
        self.secret = frozenset[str]().union(*(version.contract.secret for version in versions))
        warnings = [item for version in versions for item in version.contract.warnings]
        shape = either(version.contract.shape for version in versions)
        super().__init__(name, newest.kind, files, self, newest.order, warnings, shape)

    def check(self, message: Message, formats: bool = False) -> list[Problem]:
        """The problems of a message by the version with the fewest problems."""
        return self.find_version(message, formats)[1]

    def find_version(self, message: Message, formats: bool = False) -> tuple[AcceptedVersion, list[Problem]]:
        """The newest version by which the message is valid, else the one with the fewest problems, with its
        problems."""
        checked: list[tuple[AcceptedVersion, list[Problem]]] = []
        for version in self.versions:
            problems = version.contract.check(message, formats)
            if not any(is_blocking(problem.severity) for problem in problems):
                return version, [*self._sunset_problems(version, message), *problems]
            checked.append((version, problems))
        return min(checked, key=lambda one: len(one[1]))

    def _sunset_problems(self, version: AcceptedVersion, message: Message) -> list[Problem]:
        day = datetime.fromtimestamp(message.accepted_at, UTC).date()
        if version.sunset is None or day <= version.sunset:
            return []
        newest = self.versions[0].contract.name
        return [Problem("M372", f"{version.contract.name} ended on {version.sunset}. Send {newest}", place="body")]

    def has_misplaced_element(self, document: bytes) -> bool:
        return all(version.contract.has_misplaced_element(document) for version in self.versions)
