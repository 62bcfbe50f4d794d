"""Makes the connection, the target, the route and the secrets of each row, as if the files had them."""

from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from esb.config.lint.remotes import list_secret_names
from esb.config.sections.files.overlay import ComponentNames
from esb.config.sections.files.templates import RouteTemplates, fill_placeholders
from esb.config.sections.rows.cell_addresses import FIELD
from esb.config.sections.rows.cell_rules import check_row_template, find_cell_faults, list_gaps
from esb.config.sections.rows.reader import RowReader, list_row_lookups, report_cell
from esb.config.sections.rows.row_secrets import (
    IN_LOCATION,
    check_locations,
    list_row_secrets,
    name_of_secret,
    with_own_secrets,
)
from esb.config.specs.components import Place
from esb.config.specs.routes import RowSpec
from esb.config.toml.diagnostics import Diagnostics, Expansion
from esb.config.toml.keys import CONNECTION

PART_KINDS: Final = (CONNECTION, "target", "route")


class RowParts:
    """Adds the sections of all rows to the merged values. `rows` has the valid rows by name."""

    def __init__(
        self, merged: Mapping[str, Any], templates: RouteTemplates, diagnostics: Diagnostics, components: ComponentNames
    ) -> None:
        self._merged = merged
        self._templates = templates
        self._diagnostics = diagnostics
        self._adapters = {name for kind, name in components if kind in ("source", "target")}
        self._secrets = list_row_secrets(merged)
        self._gaps = {name: list_gaps(spec.parts) for name, spec in templates.row_specs.items()}
        self._named_secrets = {name: list_secret_names(spec.parts) for name, spec in templates.row_specs.items()}
        self._sections = {kind: _copy_section(merged, kind) for kind in (*PART_KINDS, "secrets")}
        self._locate_in_template = cache(diagnostics.source_map.require_location)  # all rows share the result
        self.rows: dict[str, RowSpec] = {}

    def expand(self, folder: Path) -> Mapping[str, Any]:
        """Returns the values with the sections of the rows. `folder` contains the folder `lookups`."""
        specs = self._templates.row_specs
        has_sections = all(isinstance(self._merged.get(kind, {}), Mapping) for kind in self._sections)
        if not (self._templates.row_names and has_sections):
            return self._merged
        unsafe = {name for name, spec in specs.items() if not check_row_template(name, spec, self._diagnostics)}
        check_locations(self._secrets, self._diagnostics)
        for name in self._secrets:
            del self._sections["secrets"][name]
        reader = RowReader(self._templates, self._secrets, self._diagnostics)
        for lookup, options in list_row_lookups(self._merged).items():
            before = len(self._diagnostics.problems)
            for row in reader.read(folder, lookup, options):
                if row.template not in unsafe:
                    self._add_row(row)
            if unsafe or len(self._diagnostics.problems) > before:
                self._diagnostics.unresolved.add(("lookup", lookup, "templates"))
        self._check_former_names()
        return {**self._merged, **self._sections}

    def _add_row(self, row: RowSpec) -> None:
        parts = self._templates.row_specs[row.template].parts
        used = {name: self._secrets[name] for name in sorted(self._named_secrets[row.template] & self._secrets.keys())}
        secrets = {name_of_secret(name, row.name): location for name, location in used.items()}
        row = replace(row, secrets=secrets, kinds=tuple(parts))
        if not self._check_row(row):
            return
        self.rows[row.name] = row
        source_map = self._diagnostics.source_map
        for name, location in used.items():
            own = name_of_secret(name, row.name)
            self._sections["secrets"][own] = fill_placeholders(location, row.values)
            source_map.add(("secrets", own), *source_map.require_location(("secrets", name)))
        own_cells = {key: cell for key, cell in (("off", row.off), ("was", row.was)) if cell}
        for kind, values in fill_placeholders(with_own_secrets(parts, used, row.name), row.values).items():
            self._sections[kind][row.name] = values if kind == CONNECTION else values | own_cells
            self._record_location(row, kind, values)

    def _check_row(self, row: RowSpec) -> bool:
        """Whether the name of a row is free, and its cells are plain values. Reports each cell that is not."""
        secrets = (f"the secret {name}" for name in row.secrets if name in self._sections["secrets"])
        owner = self._find_owner(row.name) or next(secrets, "")
        if owner:
            report_cell(row, "name", f'"{row.name}" is taken by {owner}', "choose another name", self._diagnostics)
            return False
        spec = self._templates.row_specs[row.template]
        variables = _copy_section(self._merged, "var")
        faults = find_cell_faults(row, spec, self._gaps[row.template], variables, self._adapters)
        for column in FIELD.findall(" ".join(row.secrets.values())):
            if not IN_LOCATION.fullmatch(str(row.values[column])):
                faults.setdefault(column, "write only letters, digits and . : + -, since it names the row's secret")
        for column, advice in faults.items():
            report_cell(row, column, f'the cell does not fit template "{row.template}"', advice, self._diagnostics)
        return not faults

    def _find_owner(self, name: str) -> str:
        """Says which part has this name; "" if none has it."""
        if name in self.rows:
            return f"another row of lookup {self.rows[name].lookup}"
        return next((f"a {kind}" for kind in PART_KINDS if name in self._sections[kind]), "")

    def _check_former_names(self) -> None:
        for row in self.rows.values():
            if owner := self._find_owner(row.was):
                message = f'"{row.was}" is the name of {owner}, whose messages this row would get'
                report_cell(row, "was", message, "write the row's own former name, or nothing", self._diagnostics)

    def _record_location(self, row: RowSpec, kind: str, values: Mapping[str, Any]) -> None:
        """Lets a problem of a row's section name both the template and the row."""
        source_map = self._diagnostics.source_map
        origin: Place = ("template", row.template, kind)
        cell = source_map.require_location(row.place)
        for inner in ((), *((key,) for key in values)):
            written = self._locate_in_template((*origin, *inner))
            source_map.add_inherited((kind, row.name, *inner), Expansion(written, cell, given=False, exact=False))
        source_map.set_folder((kind, row.name), source_map.folder(origin))


def _copy_section(merged: Mapping[str, Any], key: str) -> dict[str, Any]:
    """Returns a copy of the section under this key, or {} if there is none.

    The loader reports a value that is no section.
    """
    return dict(merged[key]) if isinstance(merged.get(key), Mapping) else {}


def list_row_targets(merged: Mapping[str, Any], rows: Mapping[str, RowSpec]) -> dict[str, list[str]]:
    """Returns the names of the targets that the rows make, for each lookup with `templates`."""
    return {
        lookup: [row.name for row in rows.values() if row.lookup == lookup and "target" in row.kinds]
        for lookup in list_row_lookups(merged)
    }


def without_rows(values: Mapping[str, Any], rows: Mapping[str, RowSpec]) -> Mapping[str, Any]:
    """Returns expanded values without the connections, targets and routes of these rows."""
    result = dict(values)
    for kind in PART_KINDS:
        result[kind] = {name: item for name, item in _copy_section(values, kind).items() if name not in rows}
    return result
