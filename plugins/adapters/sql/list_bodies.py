"""Reads a whole list in pieces: a JSON list, or the lines that the bus makes of the rows of a split."""

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Literal

from esb_plugins.adapters.outcomes import result_or_raise
from esb_plugins.adapters.sql.row_writers import BoundRow, Fields, TableWriter, rows_in
from esb_plugins.adapters.sql.target import MAX_BODY_BYTES
from msgspec import Struct
from msgspec.structs import replace

from esb import Codec, DecodeError, Delivery, Rejected

LINES_BEGIN: Final = b'{"esb list":'
MISSING_LINE: Final = LINES_BEGIN + b'"missing","lines":[0],"rows":[%b]}\n'
PIECE_ROWS: Final = 1000


class Piece(Struct, frozen=True):
    """A chunk of the rows of a list, with their line numbers in the source file.

    A row without a line has the negative of its number. `positions` count the rows of the body from 0. By `kind`:
    - `new` rows are written with the list, and `sent` rows by deliveries of their own.
    - `held` rows have only their keys, and `unknown` ones only their lines.
    - An `unended` piece has no rows: it says that the last row of the file may be cut off.
    - A `missing` row is one that its list could not delete.
    - A `group` piece begins a list that was taken out of another one by the columns `scope`.
    """

    kind: Literal["new", "sent", "held", "unknown", "unended", "missing", "group"]
    lines: Sequence[int]
    rows: Sequence[Fields]
    positions: Sequence[int] = ()
    scope: Sequence[str] = ()
    has_cells: bool = False

    def with_only(self, places: Sequence[int]) -> Piece:
        """Returns a copy of this batch with only the rows at these indexes."""
        lines = [self.lines[at] for at in places]
        rows = [self.rows[at] for at in places]
        return replace(self, lines=lines, rows=rows, positions=[self.positions[at] for at in places])

    def place(self, at: int) -> str:
        """Names the row at this index for an error message, as "line 7" or "row 7"."""
        return f"line {line}" if (line := self.lines[at]) > 0 else f"row {-line}"


class ListReader:
    """Parses a body with all rows for a table with `replace`, chunk by chunk, into pieces (batches of rows).

    Raises Rejected for a body that is no list.
    """

    def __init__(self, decode: Callable[[bytes], Any], *, takes_row: bool = False) -> None:
        self._decode_json = decode
        self._takes_row = takes_row
        self._rest = bytearray()
        self._count = 0

    def read(self, chunks: Iterable[bytes]) -> Iterator[Piece]:
        for chunk in chunks:
            yield from self.add(chunk)
        yield from self.end()

    def add(self, chunk: bytes) -> Iterator[Piece]:
        """Takes the next chunk of the body, and yields a piece for each line that is now complete."""
        self._rest += chunk
        if len(self._rest) > MAX_BODY_BYTES:
            raise Rejected(f"the body is larger than {MAX_BODY_BYTES // 10**6} MB. Split it")
        while self._rest.startswith(LINES_BEGIN):
            end = self._rest.find(b"\n")
            if end <= 0:
                break
            tree = self._decode(bytes(self._rest[:end]))
            del self._rest[: end + 1]
            if tree["esb list"] == "group":
                yield Piece("group", (), (), scope=tree.get("of", ()))
                continue
            lines = tree.get("lines")
            rows = tree.get("rows")
            if not (isinstance(lines, list) and isinstance(rows, list) and len(lines) >= len(rows)):
                raise Rejected("a line of the list lacks its rows, or a number in lines for each")
            yield _flat(Piece(tree["esb list"], lines, rows, range(self._count, self._count + len(rows))))
            self._count += len(rows)

    def end(self) -> Iterator[Piece]:
        """Parses the rest of the body after its last chunk, and yields its rows in batches.

        The rest is a last line without a line break, or a plain JSON list.
        """
        if self._rest.startswith(LINES_BEGIN):  # an editor may drop the last line break
            yield from self.add(b"\n")
        tree = self._decode(bytes(self._rest)) if self._rest else []
        rows = result_or_raise(rows_in(tree))
        if rows and rows[0] is tree and not self._takes_row:
            raise Rejected('the body is one row, but replace needs a whole list: [...] or {"rows": [...]}')
        for at in range(0, len(rows), PIECE_ROWS):
            numbers = range(-at - 1, -at - 1 - PIECE_ROWS, -1)
            yield Piece("new", numbers, rows[at : at + PIECE_ROWS], range(at, at + PIECE_ROWS))

    def _decode(self, text: bytes) -> Any:
        try:
            return self._decode_json(text)
        except DecodeError as error:
            raise Rejected(f'the body is not JSON: {error}. Add the step {{ write = "json" }}') from None


def _flat(piece: Piece) -> Piece:
    """Returns the piece with its nested lists of rows flattened, because a step may have made several rows of one
    line.
    """
    if all(type(row) is dict and "rows" not in row for row in piece.rows):
        return piece
    places: list[int] = []
    rows: list[Fields] = []
    for at, tree in enumerate(piece.rows):
        found = rows_in(tree)
        if isinstance(found, Rejected):
            raise Rejected(f"{piece.place(at)}: {found}")
        places += [at] * len(found)
        rows += found
    return replace(piece.with_only(places), rows=rows)


async def read_pieces(delivery: Delivery, json: Codec) -> AsyncIterator[Piece]:
    reader = ListReader(lambda text: json.decode(text).tree)
    async for chunk in delivery.chunks():
        for piece in reader.add(chunk):
            yield replace(piece, has_cells=delivery.has_cells)
    for piece in reader.end():
        yield replace(piece, has_cells=delivery.has_cells)


def bind_piece(writer: TableWriter, piece: Piece) -> list[BoundRow]:
    """Converts the rows of a piece for the table. Raises Rejected with the line of the first row that does not fit."""
    try:
        return writer.bind(piece.rows, (), has_cells=piece.has_cells)
    except Rejected:
        for at, row in enumerate(piece.rows):
            try:
                writer.bind([row], (), has_cells=piece.has_cells)
            except Rejected as refusal:
                raise refusal.with_message(f"{piece.place(at)}: {refusal}") from None
        raise
