"""Keeps each cell of a row a plain value: never an expression, a secret, a login or a free choice of a file."""

import os
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from esb.config.model import Config
from esb.config.sections.files.templates import fill_placeholders, list_placeholders
from esb.config.sections.option_values import leaves
from esb.config.sections.parse_context import ParseContext
from esb.config.sections.rows.cell_addresses import FIELD, check_addresses
from esb.config.sections.rows.reader import NUMBER, report_cell
from esb.config.specs.components import Place
from esb.config.specs.routes import RowSpec, TemplateSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.toml.keys import CONNECTION, USE_STEP
from esb.expressions.secret_references import REFERENCE
from esb.plugin.option_types import Expression

_NO_VALUE: Final = re.compile(r"[{}]|secret:|^(env|file|credential):")
_PARENT: Final = re.compile(r"(?<![^/\\])\.\.(?![^/\\])")
_STRINGS: Final = re.compile(r""""(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'""")
_OPEN_BRACE: Final = re.compile(r"\{[^}]*$")
_WORD: Final = re.compile(r"[\w.:@%+/=?,\[\]-]*")
_PROSE_KEYS: Final = frozenset({"about", "why", "owner", "contact", "note"})
_CERTIFICATE_KEYS: Final = frozenset({"certificate", "ca"})
"""The file of these options is only read as a public certificate."""
_CHOOSING_KEYS: Final = frozenset({CONNECTION, "auth", "like", "policy", USE_STEP})
"""These keys name a section that may have secrets."""


class Gap(NamedTuple):
    """One placeholder in a text of a template. `before` is the text in front of it, with an X for each placeholder."""

    path: Place
    text: str
    column: str
    before: str
    is_quoted: bool

    @property
    def key(self) -> str:
        return next(part for part in reversed(self.path) if isinstance(part, str))


def list_gaps(values: Mapping[str, Any]) -> list[Gap]:
    gaps = []
    for path, text in leaves(values):
        for field in FIELD.finditer(str(text)):
            before = FIELD.sub("X", text[: field.start()])
            is_quoted = any(found.start() < field.start() < found.end() for found in _STRINGS.finditer(text))
            gaps.append(Gap(path, text, field[1], before, is_quoted))
    return gaps


def check_row_template(name: str, spec: TemplateSpec, diagnostics: Diagnostics) -> bool:
    """Whether a template leaves no key, login or secret to the choice of a cell. Reports each such place."""
    faults: dict[Place, str] = {}
    for path, text in leaves(spec.parts):
        is_own_connection = (path[-1], text) == (CONNECTION, "${name}") and bool(spec.connection)
        if any(list_placeholders([str(part) for part in path])):
            faults[path] = "a column cannot fill a key"
        elif path[-1] in _CHOOSING_KEYS and FIELD.search(str(text)) and not is_own_connection:
            faults[path] = f"a column cannot choose the {path[-1]}, because an editor could pick that of another row"
        elif any(re.search(r"secret:[\w.-]*$", gap.before) for gap in list_gaps({"": text})):
            faults[path] = "a column cannot name a secret, because an editor could pick that of another row"
        elif path[1:] == ("was",):
            faults[path] = "was belongs to one row, so it is a column"
    for path, message in faults.items():
        hint = "write a fixed value. For a secret of each row, put ${name} into its location under [secrets]"
        diagnostics.add(("template", name, *path), "E279", f'template "{name}": {message}', hint)
    return not faults


def find_cell_faults(
    row: RowSpec, spec: TemplateSpec, gaps: Iterable[Gap], variables: Mapping[str, Any], adapters: Collection[str]
) -> dict[str, str]:
    """Returns advice for each cell that would be more than a value in its place, by its column."""
    faults = {}
    for gap in gaps:
        value = row.values[gap.column]
        if gap.column in spec.params and value == spec.params[gap.column].default:
            continue
        for item in _list_items(value):
            if fault := _find_fault(gap, item, row.values):
                faults[gap.column] = fault
    return faults or dict(check_addresses(spec.parts, row.values, row.values, variables, adapters))


def _list_items(value: Any) -> list[str]:
    return [str(item) for item in value] if isinstance(value, list) else [str(value)]


def _find_fault(gap: Gap, cell: str, values: Mapping[str, Any]) -> str:
    is_whole_text = FIELD.fullmatch(gap.text) is not None
    printable = "".join(cell.split()) if is_whole_text and gap.key in _CERTIFICATE_KEYS else cell
    filled = str(fill_placeholders(gap.text, values))
    if (
        _NO_VALUE.search(cell)
        or not printable.isprintable()
        or REFERENCE.findall(filled) != REFERENCE.findall(gap.text)
    ):
        return "write one line of plain text: no braces, and no name of a secret"
    if _PARENT.search(cell) or len(_PARENT.findall(filled)) > len(_PARENT.findall(gap.text)):
        return 'write no ".." in a path'
    if gap.key in _PROSE_KEYS and len(gap.path) == 2:
        return ""
    if re.search(r"""["'\\]""", cell):
        return "write no quotes or backslashes"
    if _OPEN_BRACE.search(gap.before) and not NUMBER.fullmatch(cell):
        expression = gap.before.rpartition("{")[2]
        if not re.search("[\"']", _STRINGS.sub("", expression)):
            return "write a number, because the template computes with this cell"
    if not (is_whole_text or gap.is_quoted or _WORD.fullmatch(cell)):
        return "write one word, because the template has this cell in a longer text, and not in quotes"
    return ""


def check_cells_in_options(config: Config, context: ParseContext) -> None:
    """Reports cells that are an expression, or that choose any file. Only the parsed options show these places."""
    if not config.rows:
        return
    expressions, files = _collect_options(context)
    gaps = {name: list_gaps(spec.parts) for name, spec in config.row_templates.items()}
    for row in config.rows.values():
        for gap in gaps[row.template]:
            filled = fill_placeholders(gap.text, row.values)
            for text in _list_items(filled):
                is_code = text in expressions[row.name] and not gap.is_quoted
                if is_code and not _is_literal(row.values[gap.column]):
                    hint = f'write a number. For a text, the template needs quotes: "${{{gap.column}}}"'
                    report_cell(row, gap.column, "the template computes with this cell", hint, context.diagnostics)
                if _chooses_file(gap, text, files[row.name]):
                    message = f'template "{row.template}": {gap.column} could name any file or program'
                    hint = f'begin with a folder, as in "partners/${{{gap.column}}}"'
                    context.diagnostics.add(("template", row.template, *gap.path), "E279", message, hint)


def _is_literal(value: Any) -> bool:
    return isinstance(value, bool) or NUMBER.fullmatch(str(value)) is not None


def _collect_options(context: ParseContext) -> tuple[dict[object, set[str]], dict[object, set[str]]]:
    """Returns the expressions, and the files and programs, by the name of their route or target."""
    expressions = defaultdict[object, set[str]](set)
    files = defaultdict[object, set[str]](set)
    for text, place in _list_expressions(context):
        expressions[place[1]].add(text)
    for spec in context.components.parsed:
        if spec.component.reach is not None:
            reach = spec.component.reach(spec.options)
            names = (*reach.reads, *reach.writes, *reach.programs, *reach.python)
            files[spec.place[1]].update(os.path.normpath(name) for name in names if name)
    return expressions, files


def _list_expressions(context: ParseContext) -> Iterator[tuple[str, Place]]:
    yield from ((item.text, item.place) for item in context.expressions if not item.is_template)
    for inline in context.inline_maps.values():
        yield from ((item.text, item.place) for item in inline.expressions)
    for spec in context.components.parsed:
        yield from ((text, spec.place) for _, text in leaves(spec.options) if isinstance(text, Expression))


def _chooses_file(gap: Gap, text: str, files: Collection[str]) -> bool:
    """Whether a text names one of the files, and the template does not keep it within a folder."""
    folder = gap.text.partition("${")[0].rpartition(":///")[2].rpartition("/")[0]
    if folder.strip("./") or gap.key in _CERTIFICATE_KEYS:
        return False
    named = os.path.normpath(text.rpartition(":///")[2].partition("{")[0])
    return any(f"{named}/".startswith(f"{file}/") or file.startswith(f"{named}/") for file in files)
