"""Reads the rows of the lookups that have `templates`, with the values that they give to their templates."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from esb.config.lint.remotes import list_secret_names
from esb.config.sections.files.templates import RouteTemplates, list_placeholders
from esb.config.sections.tables.case_file import CaseFileSource
from esb.config.sections.tables.csv_file import CsvFile, read_csv_file
from esb.config.sections.tables.lookups import LookupOptions, check_columns
from esb.config.specs.components import Place
from esb.config.specs.routes import RowSpec, TemplateParameter
from esb.config.toml.diagnostics import Diagnostics, SourceMap, suggest_name, suggest_word
from esb.config.toml.structs import NAME_PATTERN
from esb.plugin.option_types import decode_option

NUMBER: Final = re.compile(r"-?[0-9]{1,15}(\.[0-9]{1,15})?")
_OWN_COLUMNS: Final = ("name", "template", "off", "was")
_MEANS_ON: Final = ("false", "no", "0", "-")


def list_row_lookups(merged: Mapping[str, Any]) -> dict[str, LookupOptions]:
    """Returns the lookups that have `templates`. The loader reports those with invalid options."""
    found = {}
    lookups = merged.get("lookup")
    named = lookups.items() if isinstance(lookups, Mapping) else ()
    for name, value in named:
        if isinstance(value, Mapping) and value.get("templates") and value.get("csv"):
            with suppress(msgspec.ValidationError):
                found[name] = msgspec.convert(value, LookupOptions, dec_hook=decode_option)
    return found


def report_cell(row: RowSpec, column: str, message: str, hint: str, diagnostics: Diagnostics) -> None:
    diagnostics.add((*row.place, column), "E278", f"{column}: {message}", hint)


class RowReader:
    """Reads the rows of one lookup. `secrets` has the location of each secret that has placeholders."""

    def __init__(self, templates: RouteTemplates, secrets: Mapping[str, str], diagnostics: Diagnostics) -> None:
        self._templates = templates
        self._diagnostics = diagnostics
        self._columns = {
            name: sorted({column for _, column in list_placeholders([spec.parts, _used_secrets(spec.parts, secrets)])})
            for name, spec in templates.row_specs.items()
        }

    def read(self, folder: Path, lookup: str, options: LookupOptions) -> Iterator[RowSpec]:
        """Yields the valid rows, and reports the others at their cells."""
        place: Place = ("lookup", lookup, "templates")
        for index, name in enumerate(options.templates):
            if name not in self._templates.names:
                message = f'lookup "{lookup}": no template named "{name}"'
                self._diagnostics.add((*place, index), "E272", message, suggest_name(name, self._templates.names))
        file = self._read_file(folder, lookup, options) if self._columns.keys() >= set(options.templates) else None
        if file is None or not self._has_columns(file, options, place):
            self._diagnostics.unresolved.add(place)
            return
        source = CaseFileSource(str(folder / file.name), folder, file)
        for index, record in enumerate(file.rows):
            cells = {column: cell.strip() for column, cell in zip(file.columns, record.cells, strict=True)}
            row = RowSpec(
                name=cells["name"],
                lookup=lookup,
                place=("row", lookup, index),
                template=cells.get("template", options.templates[0]),
                key=", ".join(cells.get(column, "") for column in options.key_columns),
                off=cells.get("off", ""),
                was=cells.get("was", ""),
            )
            self._diagnostics.source_map.add(row.place, source, (index,))
            before = len(self._diagnostics.problems)
            self._check_own_cells(row, options)
            values = self._read_values(row, cells)
            if len(self._diagnostics.problems) == before:
                yield msgspec.structs.replace(row, values=values)

    def _read_file(self, folder: Path, lookup: str, options: LookupOptions) -> CsvFile | None:
        """Reads the file without reporting its problems, because the lookup itself reports them."""
        ignored = Diagnostics(SourceMap())
        ignored.source_map.stored_tables = self._diagnostics.source_map.stored_tables
        used = [column for name in options.templates for column in self._columns[name]]
        wanted = (*options.named_columns, *_OWN_COLUMNS, *used)
        file = read_csv_file(
            folder, options.csv, options, ("lookup", lookup, "csv"), ignored, mark=options.decimal, wanted=wanted
        )
        if file is None or file.has_errors():
            return None
        file.end_reports()
        return file

    def _has_columns(self, file: CsvFile, options: LookupOptions, place: Place) -> bool:
        needed = ["name", "template"] if len(options.templates) > 1 else ["name"]
        return all(check_columns(file, {place: column}, self._diagnostics) for column in needed)

    def _check_own_cells(self, row: RowSpec, options: LookupOptions) -> None:
        for column, name in (("name", row.name), ("was", row.was or row.name)):
            if not NAME_PATTERN.fullmatch(name):
                hint = "names are a-z 0-9 _ -, at most 48, and begin with a-z or 0-9"
                report_cell(row, column, f'"{name}" cannot be a name', hint, self._diagnostics)
                break
        if row.template not in options.templates:
            hint = suggest_word(row.template, options.templates)
            report_cell(row, "template", f'the lookup has no template "{row.template}"', hint, self._diagnostics)
        if row.off.casefold() in _MEANS_ON:
            hint = "empty the cell, or write why the row is off"
            report_cell(row, "off", f'"{row.off}" would switch the row off', hint, self._diagnostics)

    def _read_values(self, row: RowSpec, cells: Mapping[str, str]) -> dict[str, Any]:
        """Converts the cells that the row's template uses. An empty cell takes the default of its parameter."""
        values = {}
        for column in self._columns.get(row.template, ()):
            parameter = self._templates.row_specs[row.template].params.get(column, TemplateParameter())
            text = cells.get(column, "")
            try:
                values[column] = _parse_cell(text, parameter)
            except ValueError as error:
                hint = str(error) if column in cells else "add this column, or give it a default in params"
                message = f'"{text[:40]}" does not fit' if text else f'template "{row.template}" needs a value'
                report_cell(row, column, message, hint, self._diagnostics)
        return values


def _used_secrets(parts: Mapping[str, Any], secrets: Mapping[str, str]) -> list[str]:
    return [location for name, location in secrets.items() if name in list_secret_names(dict(parts))]


def _parse_cell(text: str, parameter: TemplateParameter) -> Any:
    """Converts a cell to the type of its parameter. Raises ValueError with advice."""
    if not text:
        if parameter.default is None:
            raise ValueError("fill in the cell")
        return parameter.default
    match parameter.type:
        case "number":
            if not NUMBER.fullmatch(text):
                raise ValueError("write a number, such as 12 or 12.5")
            return float(text) if "." in text else int(text)
        case "boolean":
            if text.lower() not in ("true", "false"):  # a spreadsheet saves them in capitals
                raise ValueError("write true or false")
            return text.lower() == "true"
        case "list":
            return [item.strip() for item in text.split(",") if item.strip()]
        case _:
            return text
