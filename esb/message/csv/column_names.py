"""The rule by which a column is found in any letter case. Readers apply it once, to the header."""

from collections import Counter
from collections.abc import Collection, Sequence

from esb.message.guesses import note_guess


class SetName(str):
    """A column name that the configuration only writes and never reads, which is matched to a CSV header more strictly.

    It may be meant as a new field beside a column in another letter case. So it matches that column only in a header
    whose other names differ in their letter case too.
    """

    __slots__ = ()


class NumberName(str):
    """The name of a column that an expression converts to a number, by the decimal mark of its file."""

    __slots__ = ()


class DeclaredName(str):
    """The name of a column that only the options of its read list, so that its values reach no target."""

    __slots__ = ()


class UsedColumns(frozenset[str]):
    """The complete set of columns that a route uses: it certainly neither reads nor passes on any other column.

    The set is also empty for a file of which no column is read, and which goes on as it came.
    """

    __slots__ = ()


def number_columns(named: Collection[str]) -> list[str]:
    """Returns those of the `Context.named_columns` that an expression converts to numbers."""
    return sorted(str(name) for name in named if type(name) is NumberName)


def spell_columns(header: Sequence[str], named: Collection[str]) -> list[str]:
    """Returns the names of a header, each in the letter case in which the configuration (`named`) spells it.

    A name stays as it is if the header or `named` has it in several spellings.
    """
    missing = {name.casefold(): name for name in set(named).difference(header)}
    if missing.keys().isdisjoint(map(str.casefold, header)):
        return list(header)
    in_header, in_named = (Counter(map(str.casefold, names)) for names in (header, set(named)))
    certain = {folded: name for folded, name in missing.items() if in_header[folded] == in_named[folded] == 1}
    if all(type(name) is SetName for name in certain.values()):
        for column in (name for name in header if name.casefold() in certain):
            meaning = f'"{certain[column.casefold()]}" is set as a new field, and the column "{column}" stays'
            note_guess(meaning, "list the spelling that the column shall have in columns or types")
        return list(header)
    return [str(certain.get(name.casefold(), name)) for name in header]
