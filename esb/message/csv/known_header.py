"""The rules for a header that has been found: its nameless and doubled columns, and a second header below it."""

from collections import Counter
from collections.abc import Collection, Sequence
from itertools import count
from typing import Final

from esb.errors import DecodeError, with_hint
from esb.message.csv.column_names import SetName, UsedColumns, spell_columns
from esb.message.guesses import GuessedRows, note_guess

_SEARCHED_NAMES: Final = 8
"""The longest names of a header. A block of rows without two of them is not examined."""


class KnownHeader:
    """The header of a CSV file or a sheet. It finds unclear columns, and a second header among the rows.

    A column is unclear if it has no name, or shares its name. `named` are the `Context.named_columns`. A second header
    does no harm to a route that uses no column.
    """

    def __init__(self, names: Sequence[str], named: Collection[str] = ()) -> None:
        self._names = names
        self._is_unused = isinstance(named, UsedColumns) and not named
        self._is_below_numbers = False
        self._first_row: Sequence[str] = ()
        self._folded = list(map(_fold, names))
        self._known = set(self._folded) - {""}
        self._has_numbers = min(self._known, default="")[:1] <= "9"  # a name may begin with a digit
        self._number_at = 0  # the last column that had a number; it mostly shows at once that a line is a row

    def unclear_places(self) -> list[int]:
        """The indexes of the unclear columns."""
        times = Counter(self._names)
        return [at for at, name in enumerate(self._names) if not name.strip() or times[name] > 1]

    def distinct_names(self) -> list[str]:
        """Returns a unique name for each column: the header `a,,a` gives `a_1`, `column_2` and `a_2`."""
        names = list(self._names)
        taken = set(names)
        numbers = {name: count(1) for name in names}
        for at in self.unclear_places():
            name = names[at]
            stem, endings = (name, numbers[name]) if name.strip() else ("column", count(at + 1))
            names[at] = next(f"{stem}_{ending}" for ending in endings if f"{stem}_{ending}" not in taken)
            taken.add(names[at])
        return names

    def is_declared_by(self, columns: Sequence[str]) -> bool:
        """Whether `columns` has the distinct names in their order. Only its place identifies an unclear column."""
        return bool(columns) and spell_columns(self.distinct_names(), columns) == list(columns)

    def has_all_used(self, named: Collection[str]) -> bool:
        """Whether the route certainly needs no unclear column. A column that it misses may be the nameless one."""
        if not isinstance(named, UsedColumns):
            return False
        unclear = {self._folded[at] for at in self.unclear_places()}
        read = {_fold(name) for name in named if type(name) is not SetName}
        return bool(read) and read <= self._known - unclear

    def missing_names(self, named: Collection[str]) -> list[str]:
        """Returns the columns that the route reads and the header lacks. They make `has_all_used` false."""
        used = named if isinstance(named, UsedColumns) else ()
        return sorted(name for name in used if type(name) is not SetName and _fold(name) not in self._known)

    def has_header_among(self, rows: Sequence[Sequence[str]], text: str) -> bool:
        """Whether one of these rows may be a second header, and so needs `check_row`.

        Each row must have a cell for each name. `text` is the text of all rows.
        """
        if any(map(self._may_be_header, rows[:1])):
            return True
        column = [row[self._number_at] for row in rows]
        if self._are_numbers(column):
            return False
        names = sorted(self._folded, key=len)[-_SEARCHED_NAMES:]
        if all(map(str.isascii, names)):
            text = text.encode("ascii", "replace").decode()  # `casefold` is slow beyond ASCII
        lower = text.casefold()
        least = 1 if len(self._names) == 2 else 2
        return sum(name in lower for name in names) >= least and any(map(self._may_be_header, rows))

    def _may_be_header(self, cells: Sequence[str]) -> bool:
        return bool(self._names_in(cells)) or self._has_renamed_column(cells)

    def _are_numbers(self, cells: Sequence[str]) -> bool:
        if not cells or self._has_numbers:
            return False
        return min(cells) >= "0" and max(cells)[0] <= "9"

    def check_row(self, cells: Sequence[str], line: int, number: int = 0) -> None:
        """Checks that a row is no second header. Raises DecodeError for a header that moves or renames columns.

        If the row's `number` is given, that includes another spelling. Single letters are then only noted as a guess.
        """
        cell = cells[self._number_at] if 0 < len(cells) == len(self._names) else ""
        if cell[:1].isdigit() and not self._has_numbers:
            self._is_below_numbers = True
            return
        if self._is_unused or not self._may_be_header(cells):
            return
        if self._has_renamed_column(cells) or (number and self._is_respelled_in(cells)):
            raise _second_header_error(line, "another name for a column")
        if self._has_moved_names(cells):
            raise _second_header_error(line, "the columns in other places")
        if number and list(map(_fold, cells)) == self._folded and list(cells) != list(self._names):
            meaning = "a line repeats the header in another spelling, and is read as a row"
            note_guess(meaning, "leave the line out with a keep step", is_notice=True, rows=GuessedRows((number,)))

    def check_skipped(self, cells: Sequence[str]) -> None:
        """Raises DecodeError for a skipped header that contradicts the declared names.

        A doubt would hold only the first row of a split.
        """
        distinct = KnownHeader([cell.strip() for cell in cells]).distinct_names()
        if self._has_moved_names(cells) or self._has_moved_names(distinct):
            problem = "a skipped header has the declared names in another order, and they are read by position"
            remedy = "read that line with header = true, or use names in columns that it does not have"
            raise DecodeError(with_hint(problem, remedy), code="M218")

    def is_repeated_in(self, cells: Sequence[str]) -> bool:
        """Whether a line is this header in another letter case, as after files were joined. Readers skip such a line.

        A single name, or single letters, may be values.
        """
        if len(cells) != len(self._names) or len(self._known) < 2 or _fold(cells[0]) != self._folded[0]:
            return False
        has_words = any(len(name) > 1 for name in self._known)
        return has_words and list(map(_fold, cells)) == self._folded and list(cells) != list(self._names)

    def is_reordered_in(self, cells: Sequence[str]) -> bool:
        """Whether a line is a header that has some of these names in other places, or other names in their places."""
        has_other_name = self._has_renamed_column(cells) or self._is_respelled_in(cells)
        return has_other_name or (self._has_moved_names(cells) and not self._may_be_row(cells))

    def _has_renamed_column(self, cells: Sequence[str]) -> bool:
        """Whether a line has at least half of the names in their places, and new names in the other places.

        A row of a survey repeats the names of its ticked columns too. So the first column must have its name, or a
        column that has numbers above must begin the line or have its name, or the first row must be of no survey.
        """
        if len(cells) != len(self._names):
            return False
        self._first_row = self._first_row or cells
        if self._known.isdisjoint(map(_fold, cells)):
            return False
        pairs = list(zip(map(_fold, cells), self._folded, strict=True))
        kept = [at for at, (cell, name) in enumerate(pairs) if cell == name and len(name) > 1]
        new = [cell for cell, name in pairs if name and cell != name]
        if not new or len(kept) < len(new) or not all(cell[:1].isalpha() and cell not in self._known for cell in new):
            return False
        if self._is_below_numbers:
            return kept[0] == 0 or self._number_at in (0, *kept)
        return len(kept) > 1 and (kept[0] == 0 or not self._may_be_ticked(kept))

    def _may_be_ticked(self, places: Sequence[int]) -> bool:
        """Whether these columns may be those of a survey, by their cells in the first row.

        A survey has the name of the column there, or nothing, or one word such as "no".
        """
        cells = {_fold(self._first_row[at]) for at in places}
        return len(cells) < len(places) or "" in cells or not self._known.isdisjoint(cells)

    def _is_respelled_in(self, cells: Sequence[str]) -> bool:
        """Whether a line has all names in their places, but not as the header spells them."""
        is_alike = list(map(_fold, cells)) == self._folded and list(cells) != list(self._names)
        return is_alike and not self._may_be_row(cells)

    def _may_be_row(self, cells: Sequence[str]) -> bool:
        """Whether the names in a line may be values of a table of texts, such as grades or a list of fields."""
        if self._is_below_numbers or len(cells) != len(self._names):
            return False
        names = [cell for cell in cells if _fold(cell) in self._known]
        if all(len(_fold(name)) == 1 for name in names):
            return True
        lacks_name = set(map(_fold, names)) != self._known
        has_mixed_case = len(set(map(str.islower, names))) > 1
        return lacks_name and (has_mixed_case or not all(cells))

    def _has_moved_names(self, cells: Sequence[str]) -> bool:
        found = self._names_in(cells)
        moved = [name for at, name in enumerate(found) if name in self._known and name not in self._folded[at : at + 1]]
        if not moved:
            return False
        filled = set(found) - {""}
        shared = filled & self._known
        if shared == self._known:
            return True
        if shared == filled:
            return Counter(filter(None, found)) <= Counter(self._folded)
        words = {name for name in moved if len(name) > 1}  # single letters are usual values too
        return 2 * len(shared) >= len(filled) and bool(words) and len(shared) + len(words) > 3

    def _names_in(self, cells: Sequence[str]) -> list[str]:
        """Returns the cells of a line in lower case if it may be a header, and otherwise an empty list.

        It may be a header if it has two of the column names, and no number or date.
        """
        if len(cells) > len(self._names) > 1:
            cells = self._without_last_row(cells)
        for at, cell in enumerate(cells):
            if cell.lstrip("-")[:1].isdigit() and _fold(cell) not in self._known:
                self._is_below_numbers = True
                self._number_at = at if at < len(self._names) else 0
                return []
        found = list(map(_fold, cells))
        shared = self._known.intersection(found)
        return found if len(shared) > 1 and any(map(str.isalpha, "".join(shared))) else []

    def _without_last_row(self, cells: Sequence[str]) -> Sequence[str]:
        """Returns the cells of a second header without the row that stands before it on the same line.

        That happens when files are joined, and the first one has no line end after its last row.
        """
        row = cells[: len(self._names) - 1]
        joint, *others = cells[len(row) :]
        if not any(others) or not self._known.isdisjoint(map(_fold, row)):
            return cells
        if _fold(joint) in self._known and not any(cell[:1].isdigit() for cell in row):
            return cells  # the header begins with further columns
        return [max(filter(_fold(joint).endswith, self._known), key=len, default=""), *others]


def _second_header_error(line: int, difference: str) -> DecodeError:
    message = f"line {line} is a second header, with {difference}. Put it and its rows into a file of their own"
    return DecodeError(message, code="M218", line=line)


def _fold(name: str) -> str:
    return name.strip(' \t\r\n\xa0\ufeff"').casefold()
