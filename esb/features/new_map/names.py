"""The words in the names of fields. They break ties between rules that fit the values equally."""

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import Any, Final

lazy from hl7apy.v2_5_1.fields import FIELDS
lazy from hl7apy.v2_5_1.segments import SEGMENTS

_SYNONYMS: Final = (
    "quantity qty quant menge count cnt units pieces pcs anzahl stk",
    "price preis vprei rate cost each",
    "amount amt total sum net netto gross brutto betrag summe subtotal wert",
    "id identifier identification no nb nr num number nummer key ref reference gln belnr",
    "position pos posex seq sequence index idx rank",
    "line item entry row detail ntry zeile",
    "article sku material product ean gtin artikel matnr part",
    "unit uom me einheit menee measure",
    "currency ccy cur curr curcy waers währung waehrung",
    "country land nation",
    "city town ort place",
    "zip postal postcode plz",
    "street strasse straße road",
    "customer buyer client kunde sold by",
    "ship shipping delivery deliver consignee recipient receiver dp",
    "bill billing invoice rechnung",
    "supplier seller vendor lieferant",
    "order po auftrag bestellung",
    "date day datum dt",
    "gender sex geschlecht",
    "status state",
    "active aktiv enabled",
    "discount rebate rabatt allowance",
    "charge tax vat freight fee surcharge mwst",
    "weight kg gram gewicht",
    "phone tel telephone telefon mobile fax",
    "mail email",
    "note remark comment memo instruction bemerkung hinweis notiz",
    "qualifier qualf qual role parvw iddat",
    "type typ kind use usage category purpose scheme art",
)
"""Each line has words that count as its first one."""
_MEANING: Final = frozendict({word: line.split()[0] for line in _SYNONYMS for word in line.split()})
_WORD: Final = re.compile(r"[A-ZÄÖÜ]+(?![a-zäöüß])|[A-ZÄÖÜ]?[^\W\dA-ZÄÖÜ_]+")
_FILLERS: Final = frozenset(("to", "of", "the", "is", "at", "rows", "body"))
_HL7_QUALIFIERS: Final = {("OBX", "3"), ("OBR", "4"), ("NK1", "3"), ("ROL", "3")}
GENERAL_WORDS: Final = frozenset(("type", "id", "code", "event", "name", "value", "qualifier"))
"""Words that the names of unrelated fields share."""
OFTEN_MISSING: Final = frozenset(("note", "phone", "mail", "middle", "suffix", "discount"))
"""Words of fields that senders leave out."""

Words = frozenset[str]


def local_name(key: str) -> str:
    """The name of an XML element or attribute without its prefix."""
    return re.sub(r"^(@?)[^:]*:", r"\1", key)


@lru_cache(20_000)
def words_of(name: str) -> Words:
    """The meanings of the words in a name: `shipToQty` has ship and quantity."""
    words = (word.lower() for word in _WORD.findall(name) if name != "#text")
    return frozenset(_meaning_of(word) for word in words if word not in _FILLERS)


def _meaning_of(word: str) -> str:
    word = word if word in _MEANING else singular(word)
    ending = (meaning for known, meaning in _MEANING.items() if len(known) > 4 and word.endswith(known))
    return _MEANING.get(word) or next(ending, word)


def singular(name: str) -> str:
    """`Line` for `Lines`, `entry` for `entries`."""
    if name.endswith("ies"):
        return f"{name[:-3]}y"
    if name.endswith(("sses", "xes", "ches")):
        return name[:-2]
    return name[:-1] if len(name) > 3 and name.endswith("s") and not name.endswith(("ss", "us", "is")) else name


class Name:
    """The normalised words in a field's name and in the names above it, for comparing fields by name."""

    def __init__(self, keys: Sequence[str], form: str, more: Iterable[str] = ()) -> None:
        names = _hl7_names(tuple(keys)) if form == "hl7" else keys
        parts = [words for name in names if (words := words_of(local_name(name) if form == "xml" else name))]
        self.own: Final[Words] = (parts[-1] if parts else frozenset()).union(*map(words_of, more))
        self.spelled: Final[Words] = frozenset(word.lower() for name in names[-1:] for word in _WORD.findall(name))
        self.near: Final[Words] = self.own.union(*parts[-2:])
        self.all: Final[Words] = self.own.union(*parts)

    def likeness(self, other: Name) -> float:
        """Rates how similar two names are, from 0 for no common word to 2 for equal paths."""
        own, near, every = (_spell_out(words, other.all) for words in (self.own, self.near, self.all))
        its, its_near, its_every = (_spell_out(words, self.all) for words in (other.own, other.near, other.all))
        by_own = (len(own & its) + len((own & its_near) | (near & its)) / 2) / max(1, len(own | its))
        return by_own + len(every & its_every) / max(1, len(every | its_every)) / 2

    def resembles(self, other: Name) -> bool:
        """Whether one field's own name shares a word with the last two names in the other field's path."""
        return bool(self.own & other.near or self.near & other.own)

    def has(self, *words: str) -> bool:
        return not self.own.isdisjoint(words)


@lru_cache(20_000)
def _spell_out(words: Words, others: Words) -> Words:
    """Replaces each abbreviation by the word of `others` that it stands for: `val` by `value`, `dbtr` by `debtor`."""

    def spell_out(word: str) -> str:
        is_open = len(word) > 2 and word not in others and word not in _MEANING
        return min((other for other in others if is_open and re.match(".?.?".join(word), other)), default=word)

    return frozenset(map(spell_out, words))


def is_list_in(parent: str, child: str) -> bool:
    """Whether the names show a list, as `Items` around `Item` does."""
    outer = local_name(parent).lower()
    inner = local_name(child).lower()
    if outer in (f"{inner}list", f"listof{inner}", f"arrayof{inner}", f"{inner}en"):
        return True
    return singular(outer) != outer and (singular(outer).endswith(inner) or inner.endswith(singular(outer)))


def is_line_name(name: str) -> bool:
    """Whether a name is usual for the lines of a document: `OrderLine`, `Pos`."""
    words = _WORD.findall(local_name(name))
    return bool(words) and _meaning_of(words[-1].lower()) in ("line", "position")


def is_in_line(path: Sequence[str]) -> bool:
    """Whether a path of the wanted result lies within a list of line items, such as order lines."""
    return any(is_line_name(above) for above, key in pairwise(path) if key == "[]")


def can_repeat_in_hl7(segment: str, field: str) -> bool:
    """Whether HL7 2.5.1 lets a field of a segment repeat."""
    fields: Any = SEGMENTS.get(segment, ("", ()))[1]
    return any(one[0] == f"{segment}_{field}" and one[2][1] not in (0, 1) for one in fields)


@lru_cache(5000)
def _hl7_names(keys: tuple[str, ...]) -> list[str]:
    """Returns the segment of a numbered HL7 path, and the names that HL7 2.5.1 has for its field and component."""
    start = max((at for at, key in enumerate(keys) if not key.isdigit()), default=0)
    path = keys[start:]
    field: Any = FIELDS.get("_".join(path[:2]))
    if path[:2] in _HL7_QUALIFIERS and path[2:] in ((), ("1",)):
        return [path[0], "qualifier"]
    if field is None:
        return list(path[:1])
    names = [path[0], field[3].replace("SET_ID", "POSITION")]
    components = field[1] or ()
    if len(path) > 2 and 0 < int(path[2]) <= len(components):
        component = components[int(path[2]) - 1][1][3]
        return [path[0], f"{names[1]} {component}"] if path[2] == "1" else [*names, component]
    return names
