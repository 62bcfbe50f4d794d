"""Builds the rows of a draft that takes back a change of a table, or a part of it. Pure."""

from collections.abc import Sequence

from msgspec.structs import replace

from esb.admin.request_parsing import BadRequest
from esb.features.tables.differences import align_rows, compare_rows
from esb.features.tables.draft import DraftRows
from esb.features.tables.history import MAX_RECORDED_ROWS
from esb.features.tables.responses import RowChange
from esb.features.tables.row_identity import identify_rows
from esb.features.tables.row_order import Ordering, weave_orders
from esb.features.tables.table import Cells, Row, Table


def reverse_change(
    table: Table, before: Sequence[Cells], after: Sequence[Cells], recorded: Sequence[RowChange]
) -> DraftRows:
    """Builds the content of a draft that changes `after` back into `before`.

    The changes that the history has `recorded` say which rows are the same, even if their keys were edited.
    """
    base = list(enumerate(after, 1))
    align = align_rows if 0 < len(recorded) < MAX_RECORDED_ROWS else identify_rows
    aligned = align(table, base, _pair_changed(table, before, recorded), len(base) + 1)
    rows = [(id, cells) for (id, _), cells in zip(aligned, before, strict=True)]
    return DraftRows(table.columns, base, rows, len(base) + len(rows) + 1)


def _pair_changed(table: Table, before: Sequence[Cells], recorded: Sequence[RowChange]) -> list[Cells]:
    """Replaces each changed row by the cells that it got, so that it is paired with the row that it has become."""
    became = {
        tuple(map(item["before"].get, table.columns, item["cells"])): item["cells"]
        for item in recorded
        if item["kind"] == "changed"
    }
    return [became.pop(tuple(cells), cells) for cells in before]


def keep_only_part(table: Table, content: DraftRows, key: str | None, column: str | None) -> DraftRows:
    """Reduces a draft to its changes in the row `key` and in `column`. Either may be None for all.

    Raises BadRequest if no change is left.
    """
    base = dict(content.base)
    labels = {id: {table.label(cells)} for id, cells in content.rows}
    for id, cells in content.base:
        labels.setdefault(id, set()).add(table.label(cells))
    chosen = {id for id, names in labels.items() if not key or key in names}
    former = dict(content.rows)
    undone = Ordering(content.base, content.rows)
    staying = undone.moved if column else undone.moved - chosen
    order = weave_orders(Ordering(content.base, content.base), undone, staying)
    rows: list[Row] = []
    for id in order:
        if id in base and id in former:
            pairs = zip(table.columns, former[id], base[id], strict=True)
            rows.append((id, [old if id in chosen and column in (None, "", name) else now for name, old, now in pairs]))
        else:
            side = former if id in chosen and not column else base
            rows += [(id, side[id])] if id in side else []
    if all(item["kind"] == "moved" for item in compare_rows(table, content.base, rows)):
        raise BadRequest("that change has no such row or cell")
    return replace(content, rows=rows)
