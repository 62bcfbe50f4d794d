"""Compares the rows that fill templates in two configurations, and says in one line what changes for each. Pure."""

import hashlib
from typing import Any, Final, Literal

from msgspec import Struct

from esb.config.model import Config
from esb.config.specs.components import ComponentSpec
from esb.config.specs.routes import RowSpec
from esb.message.masking import Mask
from esb.message.part_names import PartKind
from esb.redaction import mask_login

MAX_CELL_CHARS: Final = 60


class ChangedRow(Struct, frozen=True):
    """A new, removed or changed row, with its address before and after the change."""

    before: RowSpec | None
    after: RowSpec | None
    old_address: str
    new_address: str

    @property
    def sides(self) -> list[RowSpec]:
        return [row for row in (self.before, self.after) if row is not None]

    @property
    def name(self) -> str:
        return self.sides[-1].name

    def describe(self, mask: Mask) -> str:
        """Says what happens to the row, in words that follow its name."""
        if self.after is None:
            return "is removed"
        new = _list_cells(self.after)
        old = {} if self.before is None else _list_cells(self.before)
        texts = ["is new"] if self.before is None else []
        if self.before is not None and self.before.name != self.name:
            texts.append(f"is renamed from {self.before.name}")
        if self.new_address and self.new_address != self.old_address:
            texts.append(f"goes to {self.new_address}" + (f", was {self.old_address}" if self.old_address else ""))
        for column, cell in new.items():
            if old.get(column, "") == cell:
                continue
            former = f", was {_shorten(old[column])}" if column in old else ""
            texts.append(f"has another {column}" if mask.hides(column) else f"has {column} {_shorten(cell)}{former}")
        return mask.text("; ".join(texts))


def compare_template_rows(before: Config, after: Config) -> list[ChangedRow]:
    """Returns the rows that differ. A row with a new name is paired with the row whose messages it gets."""
    left = dict(before.rows)
    pairs: list[tuple[RowSpec | None, RowSpec | None]] = []
    for name, row in after.rows.items():
        old = left.pop(name if name in before.rows else _find_former_name(row, before, after), None)
        if old is None or (old.name, _list_cells(old)) != (name, _list_cells(row)):
            pairs.append((old, row))
    pairs += [(row, None) for row in left.values()]
    return [ChangedRow(old, new, _find_address(before, old), _find_address(after, new)) for old, new in pairs]


def _find_former_name(row: RowSpec, before: Config, after: Config) -> str:
    """Returns the `was` of a row. One that takes a name back, as after an undo, gets the messages without it."""
    kind: PartKind = "target" if "target" in row.kinds else "route"
    former = row.was if row.was in before.rows else before.names.shown(kind, after.names.stored(kind, row.name))
    return "" if former in after.rows else former


def _list_cells(row: RowSpec) -> dict[str, Any]:
    cells = {"key": row.key, "template": row.template, "off": row.off}
    return cells | {column: value for column, value in row.values.items() if column != "name"}


def _find_address(config: Config, row: RowSpec | None) -> str:
    return "" if row is None else find_address(config, row.name)


def find_address(config: Config, name: str) -> str:
    """Returns the address of the connection or row with this name, without a login."""
    if name in config.connections:
        return mask_login(config.connections[name].address)
    for spec in list_calling_parts(config, name).values():
        return mask_login(str(getattr(spec.options, spec.component.address_option, None) or spec.main_value))
    return ""


def list_calling_parts(config: Config, row: str) -> dict[Literal["target", "route"], ComponentSpec]:
    """Returns the target of a row, and the source of its route if that logs in to another system."""
    written = config.written
    parts: dict[Literal["target", "route"], ComponentSpec] = {}
    if row in written.targets:
        parts["target"] = written.targets[row]
    sources = written.routes[row].sources if row in written.routes else ()
    if source := next((item for item in sources if item.component.calls), None):
        parts["route"] = source
    return parts


def _shorten(cell: Any) -> str:
    """Quotes a cell for the description of a change, and shortens a long one.

    A long cell, such as a certificate, gets a hash, because two of them may begin alike.
    """
    text = " ".join(str(cell).split())
    if len(text) <= MAX_CELL_CHARS:
        return f'"{text}"'
    return f'"{text[:20]}..." (text {hashlib.sha256(text.encode()).hexdigest()[:12]})'
