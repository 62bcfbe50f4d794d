"""The stored edits of a table's rows."""

import msgspec

from esb.features.tables.row_edits import EditDecoder, RowEdit
from esb.message.caches import measure_bytes


def edit_of(upload, row):
    old, new = ("north", "south") if upload % 2 else ("south", "north")
    cells = {"partner": f"P{row}", "postcode": f"{10000 + row}", "to": new}
    return RowEdit(
        change=f"change-{upload}", authors=["ada"], kind="changed", cells=cells, before={"to": old}, twins=[]
    )


def test_the_edits_of_many_uploads_are_decoded_whole_in_a_third_of_the_memory():
    edits = [edit_of(upload, row) for upload in range(8) for row in range(200)]
    packed = msgspec.msgpack.encode(edits)
    decoded = EditDecoder().decode_list(msgspec.Raw(packed))
    assert decoded == edits
    assert measure_bytes(decoded) < measure_bytes(msgspec.msgpack.decode(packed, type=list[RowEdit])) / 3
