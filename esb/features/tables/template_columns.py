"""Explains the columns of a table whose rows fill templates, and lists their choices. Pure."""

from collections.abc import Mapping
from typing import Final

from esb.config.sections.rows.cell_rules import Gap, list_gaps
from esb.config.specs.routes import TemplateParameter
from esb.features.tables.table import Table, key_columns

_OWN_COLUMNS: Final = frozendict(
    name="a short name in small letters, without spaces",
    template="how it is connected",
    off="why it is switched off, or empty",
    was="its former name, only to rename it",
)
_TYPES: Final[Mapping[str, str]] = frozendict(
    number="a number",
    boolean="true or false",
    duration="a duration such as 30s",
    size="a size such as 5MB",
    list="a list with commas",
)


def explain_template_columns(table: Table) -> dict[str, str]:
    """Returns the hints by column. A table without templates has none."""
    if not table.templates:
        return {}
    return {column: _OWN_COLUMNS.get(column.casefold()) or _explain_column(table, column) for column in table.columns}


def list_template_choices(table: Table) -> dict[str, list[str]]:
    """Returns the values that a cell can have, for the columns that have few."""
    choices = {}
    for column in table.columns:
        if column.casefold() == "template":
            choices[column] = list(table.templates)
        elif {item.type for item in _list_parameters(table, column).values()} == {"boolean"}:
            choices[column] = ["true", "false"]
    return choices


def find_filling_column(table: Table, place: str) -> str:
    """Returns the column that fills the key at a place such as `template.web.target.http`, or else the first one."""
    filling = (
        column
        for column in table.columns
        for template, gap in _list_uses(table, column)
        if ".".join(map(str, ("template", template, *gap.path))) == place
    )
    return min(filling, key=lambda column: column.casefold() == "name", default=table.columns[0])


def _list_uses(table: Table, column: str) -> list[tuple[str, Gap]]:
    """Lists the placeholders of a column, each with the name of its template."""
    gaps = ((name, gap) for name, spec in table.templates.items() for gap in list_gaps(spec.parts))
    return [(name, gap) for name, gap in gaps if gap.column == column.casefold()]


def _list_parameters(table: Table, column: str) -> dict[str, TemplateParameter]:
    """Returns the declaration of a column in each template that uses it."""
    names = (name for name, _ in _list_uses(table, column))
    return {name: table.templates[name].params.get(column.casefold(), TemplateParameter()) for name in names}


def _explain_column(table: Table, column: str) -> str:
    """The hint for a column, such as `fills sftp; empty means 22; only for sftp`."""
    texts = ["the value by which messages find this row"] if column in key_columns(table.use) else []
    parameters = _list_parameters(table, column)
    if abouts := [item.about for item in parameters.values() if item.about]:
        texts += abouts
    elif parameters and not texts:
        keys = dict.fromkeys(_name_setting(gap) for _, gap in _list_uses(table, column))
        texts.append(f"goes into {' and '.join(keys)}")
    texts += [_TYPES[item.type] for item in parameters.values() if item.type in _TYPES]
    texts += [f"empty means {item.default}" for item in parameters.values() if item.default not in (None, "")]
    if parameters and len(parameters) < len(table.templates) and column not in key_columns(table.use):
        texts.append(f"only for {', '.join(parameters)}")
    return "; ".join(dict.fromkeys(texts))


def _name_setting(gap: Gap) -> str:
    return "the address" if "://" in gap.before else f"the setting {gap.key}"
