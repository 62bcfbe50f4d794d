"""The state that the readers of routes, targets and steps share while they build the specs."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from msgspec import Struct

from esb.config.map_fields import MapSpec
from esb.config.sections import short_forms as forms
from esb.config.sections.component_options import ComponentReader
from esb.config.sections.section_reader import SectionReader
from esb.config.specs.components import OutcomeSpec, Place
from esb.config.specs.routes import Defaults
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.toml.structs import convert
from esb.plugin.option_types import Template


class ExpressionText(NamedTuple):
    """An expression, or a template with expressions in it, and its place."""

    text: str
    place: Place
    is_template: bool


class DefinedNames(NamedTuple):
    """The sections that can be referred to by name, as raw values."""

    steps: Mapping[str, Any]
    targets: Mapping[str, Any]
    routes: Mapping[str, Any]
    retry: Mapping[str, Any]
    auth: Mapping[str, Any]
    lookups: Mapping[str, Any]
    topics: Mapping[str, Any]


@dataclass(eq=False)
class ParseContext:
    """The state that the readers of routes, targets and steps share. It reports problems, and collects the expressions
    outside of components' options for a later check.

    `incomplete` are the routes and targets with an invalid step; checks that depend on all steps skip them.
    `base_folder` contains the folder `lookups`. `row_targets` has the targets of each lookup with `templates`.
    """

    diagnostics: Diagnostics
    components: ComponentReader
    defaults: Defaults
    names: DefinedNames
    base_folder: Path
    is_stored: bool = False
    expressions: list[ExpressionText] = field(default_factory=list)
    inline_maps: dict[str, MapSpec] = field(default_factory=dict)
    incomplete: set[Place] = field(default_factory=set)
    row_targets: Mapping[str, Sequence[str]] = field(default_factory=dict)

    def folder_of(self, place: Place) -> Path | None:
        """The folder of the file that holds the place; None for the main file's folder."""
        return self.diagnostics.source_map.relative_folder(place)

    def mark_unavailable(self, owner: Place, place: Place) -> None:
        """Marks a route or target as unable to run on this machine, if the machine lacks a component of the shared
        steps (`[steps.NAME]`) at `place`.
        """
        reason = self.diagnostics.unavailable_reason(place)
        if reason is not None:
            self.diagnostics.unavailable.setdefault(owner, reason)

    def check_reference(
        self, name: Any, known: Mapping[str, Any], place: Place, what: str, code: str, *, offset: int | None = None
    ) -> Any:
        """Returns the name, and reports it when it is not defined."""
        if name is not None:
            self.diagnostics.check_defined(name, known, place, what, code, offset=offset)
        return name

    def read_auth(self, section: SectionReader, place: Place) -> Any:
        return self.check_reference(section.text("auth", None), self.names.auth, (*place, "auth"), "auth", "E209")

    def read_retry(self, section: SectionReader, place: Place, default: str | None) -> Any:
        return self.check_reference(
            section.text("retry", default), self.names.retry, (*place, "retry"), "retry policy", "E208"
        )

    def add_expression(self, text: str | None, place: Place) -> str | None:
        """Returns the CEL text, and queues it for the check."""
        if text is not None:
            self.expressions.append(ExpressionText(text, place, False))
        return text

    def read_template(self, section: SectionReader, place: Place, key: str) -> Template | None:
        """Reads a text with `{CEL}`, and queues it for the check."""
        found = section.template(key)
        if found is not None:
            self.expressions.append(ExpressionText(found, (*place, key), True))
        return found

    def read_form[T](self, value: Mapping[str, Any], key: str, place: Place, parse: Callable[[Any], T]) -> T | None:
        """Parses the short form under a key with `parse`. Returns None when the key is absent, or after reporting an
        invalid value.
        """
        if key not in value:
            return None
        return forms.parse_or_report(lambda: parse(value[key]), (*place, key), self.diagnostics)

    def read_outcome(
        self, value: Mapping[str, Any], key: str, place: Place, allowed: tuple[str, ...]
    ) -> OutcomeSpec | None:
        return self.read_form(value, key, place, lambda given: forms.parse_outcome(given, allowed))

    def read_struct[S: Struct](self, given: Any, kind: type[S], place: Place, example: str) -> S | None:
        """Converts the `{ ... }` at this place; None when there is none, or it is invalid."""
        if isinstance(given, Mapping):
            return convert(given, kind, place, self.diagnostics)
        if given is not None:
            self.report_invalid(place, f"{place[-1]} must be {{ ... }}", f"write {place[-1]} = {example}")
        return None

    def report_invalid(self, place: Place, message: str, hint: str) -> None:
        """Reports an invalid value."""
        self.diagnostics.add(place, "E112", f"{message_prefix(place)}{message}", hint)
