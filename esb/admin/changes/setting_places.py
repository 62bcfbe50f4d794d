"""Finds where a setting of the running configuration is written, for the link of a remedy."""

from pathlib import Path
from typing import TypedDict

from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import get
from esb.admin.request_parsing import NotFound
from esb.config.model import Config
from esb.config.sections.files.templates import list_placeholders
from esb.config.specs.routes import RowSpec
from esb.errors import Problem


class SettingRequest(TypedDict):
    """`setting` is the path of a key, such as `target.erp.off`."""

    setting: str


class SettingPlace(TypedDict):
    """Where a setting is changed: in the `column` of the `row` with this name in a `table`, or else in a `file`."""

    file: str
    line: int
    table: str
    row: str
    column: str


@get("/config/setting", has_written_names=True, role="operator", ask="one")
async def find_setting(control: ControlBus, request: SettingRequest) -> SettingPlace:
    """Says in which cell of a table, or in which line of a file, a setting is written."""
    config = control.require_bus().config.written
    place = _follow_connection(config, request["setting"])
    kind, _, rest = place.partition(".")
    name, _, key = rest.partition(".")
    row = config.rows.get(name)
    if row is None or kind not in row.kinds:
        if kind not in config.raw_values:
            raise NotFound(f"the configuration has no setting {request['setting']!r:.80}")
        return _find_line(config, *place.split("."))
    column = _find_column(config, row, kind, key)
    if not column:
        return _find_line(config, "template", row.template, kind, *key.split("."))
    table = config.raw_values["lookup"][row.lookup]["csv"]
    return {"file": "", "line": 0, "table": table, "row": name, "column": column}


def _follow_connection(config: Config, place: str) -> str:
    """Returns the place in the connection for a key that a source or a target takes from there, and else `place`."""
    *owner, key = place.split(".")
    for name, connection in config.connections.items():
        is_used = any(list(use[: len(owner)]) == owner for use in connection.uses)
        if owner[1:] and is_used and key in config.raw_values["connection"][name]:
            return f"connection.{name}.{key}"
    return place


def _find_column(config: Config, row: RowSpec, kind: str, key: str) -> str:
    """The column that fills a key of a row's section; "" if the template sets it for all rows."""
    if key == "off":
        return key
    section = config.row_templates[row.template].parts[kind]
    filled = (column for path, column in list_placeholders(section) if not key or path[0] == key)
    return next((column for column in filled if column in row.values), "")


def _find_line(config: Config, *place: str) -> SettingPlace:
    """The line of a key, or of its section if the key is not written."""
    found = config.locate(tuple(filter(None, place)), Problem("", ""))
    written = Path(found.file or "").parts
    files = (name for name in config.file_texts if written[-len(Path(name).parts) :] == Path(name).parts)
    file = max(files, key=len, default=config.file.name)
    return {"file": file, "line": found.line or 1, "table": "", "row": "", "column": ""}
