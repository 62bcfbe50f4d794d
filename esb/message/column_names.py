"""The rule by which a column is found in any letter case. Readers apply it once, to the header."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence


def spell_columns(header: Sequence[str], named: Collection[str]) -> list[str]:
    """The names of a header in the letter case in which `named` has them. A name stays as it is if the header or
    `named` has it in several spellings."""
    missing = {name.casefold(): name for name in set(named).difference(header)}
    if missing.keys().isdisjoint(map(str.casefold, header)):
        return list(header)
    in_header, in_named = (Counter(map(str.casefold, names)) for names in (header, set(named)))
    certain = {folded: name for folded, name in missing.items() if in_header[folded] == in_named[folded] == 1}
    return [certain.get(name.casefold(), name) for name in header]
