"""Decides whether a partner's document is unexpected, by comparing it with the partner's earlier ones. Pure functions.

The decision needs such evidence, because the same document is an outage of one partner and the usual answer of another.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from itertools import islice, starmap
from typing import Any, Final, Literal
from zlib import crc32

from msgspec import Struct
from msgspec.structs import replace

from esb.message.xml.element_text import is_attribute

MAX_NAMES: Final = 300
"""A partner with so many names uses them as data, so a new one is no evidence."""
_PAGE_TYPES: Final = ("text/html", "application/xhtml+xml")
_PROLOG: Final = rb"(?:\xef\xbb\xbf)?\s*+(?>(?:<\?xml[^>]*>|<!--.*?-->)\s*)*+"
_PAGE: Final = re.compile(_PROLOG + rb"<(?:!doctype\s+html|html)[\s>]", re.IGNORECASE | re.DOTALL)
_PAGE_PART: Final = re.compile(
    _PROLOG + rb"<(?:head|body|title|meta|script|style|center|div|h[1-3]|p)[\s>]", re.IGNORECASE | re.DOTALL
)
_NO_ITEMS: Final = re.compile(
    r"no (?:more |new )?(?:results?|records?|items?|entries|rows|data|changes|updates|matches|events|orders)"
    r"(?: found)?\.?|nothing (?:new|found)\.?",
    re.IGNORECASE,
)
_HARMLESS_IF_FALSE: Final = re.compile(r"(?:has_?)?(?:more|next(?:_?page)?|errors?)", re.IGNORECASE)

Kind = Literal["data", "web page", "report of an error"]
"""Only earlier releases have stored the last one."""


class Evidence(Struct, frozen=True):
    """What the good documents of a partner have looked like: their `kind`, and digests of the `names` around their
    list.

    Each is None before the first such document.
    """

    kind: Kind | None = None
    names: frozenset[int] | None = None


def is_web_page(body: bytes, media_type: str = "") -> bool:
    """Whether a body is HTML. The media type alone is too little, because small servers call everything `text/html`."""
    if _PAGE.match(body):
        return True
    return media_type.lower().startswith(_PAGE_TYPES) and _PAGE_PART.match(body) is not None


def judge_kind(evidence: Evidence, kind: Kind) -> str:
    """Says why a web page is unexpected, given the partner's earlier documents; "" if it is not."""
    if kind == "data" or evidence.kind in (None, kind):
        return ""
    return f"it is a {kind}, and this partner has so far answered without one"


class ListPlace(Struct, frozen=True):
    """The place in a document at which its list is expected.

    `owners` are the objects on the `path` to the list. `value` is the list, or None if the document lacks it.
    """

    path: Sequence[str]
    owners: Sequence[Mapping[str, Any]]
    value: Any

    def other_fields(self) -> dict[int, tuple[str, Any]]:
        """Returns the other fields of the objects on the path to the list, each as its name and value.

        They are keyed by a digest of depth and name. Only the digests are stored, because a name may be personal data.
        """
        return {
            crc32(ascii((depth, name)).encode()): (name, value)
            for depth, owner in enumerate(self.owners)
            for name, value in islice(owner.items(), MAX_NAMES + 1)
            if name != self.path[depth]
        }

    def has_only_other_items(self) -> bool:
        """Whether the element that should have the list has only one repeated child with fields, under another name."""
        if self.value or not self.path or len(self.owners) < len(self.path):
            return False
        children = [
            value for name, value in self.owners[-1].items() if name != self.path[-1] and not is_attribute(name)
        ]
        if len(children) != 1 or not isinstance(children[0], list):
            return False
        return len(children[0]) > 1 and all(isinstance(item, dict) for item in children[0])

    def is_plainly_empty(self) -> bool:
        """Whether the document has an empty list, an empty element for it, or no content at all."""
        has_empty_parent = 0 < len(self.owners) == len(self.path) - 1 and self.owners[-1].get(self.path[-2]) == ""
        if self.value is not None or has_empty_parent:
            return True
        return not any(_has_content(value) for _, value in self.other_fields().values())


def find_list(tree: Any, path: Sequence[str]) -> ListPlace:
    """Returns the place of the list at a path in a document. A list earlier on the path counts as that list."""
    owners: list[Mapping[str, Any]] = []
    value = tree
    for name in path:
        if not isinstance(value, dict):
            return ListPlace(path, owners, value if isinstance(value, list) else None)
        owners.append(value)
        value = value.get(name)
    return ListPlace(path, owners, value)


def judge_names(evidence: Evidence, place: ListPlace, read_names: Collection[str], *, is_record: bool) -> str:
    """Compares the field names of a document that lacks its list with those of the partner's earlier documents.

    Returns why the document is unexpected, or "" if it only omits an empty list. The configuration expects the
    `read_names`. A record, such as an order, may have optional fields among its usual ones.
    """
    if evidence.names is None or len(evidence.names) >= MAX_NAMES:
        return ""
    fields = place.other_fields()
    unknown = [field for digest, field in fields.items() if digest not in evidence.names]
    new = [name for name, value in unknown if _is_suspect(name, value) and name not in read_names]
    is_mostly_known = len(fields) - len(unknown) > len(new)
    if not new or (is_record and is_mostly_known):
        return ""
    return "it lacks the list, and has names that the good documents never had"


def with_names(evidence: Evidence, place: ListPlace) -> Evidence:
    """Returns the record of a partner's usual documents, extended by the field names of a good one."""
    known = evidence.names or frozenset()
    new = place.other_fields().keys() - known
    return replace(evidence, names=known.union(islice(new, MAX_NAMES - len(known))))


def _is_suspect(name: str, value: Any) -> bool:
    """Whether a new field in a document without its list may show that something is wrong.

    It does if it has content, other than the statement that there are no further items.
    """
    if isinstance(value, dict):
        return any(starmap(_is_suspect, value.items()))
    if isinstance(value, str) and _NO_ITEMS.fullmatch(value.strip()):
        return False
    if value is False and _HARMLESS_IF_FALSE.fullmatch(str(name)):
        return False
    return _has_content(value)


def _has_content(value: Any) -> bool:
    """Whether a value says anything beyond "the list is empty". `"count": 0` does not, and `"success": false` does."""
    if isinstance(value, dict):
        return any(map(_has_content, value.values()))
    if isinstance(value, str):
        return value.strip() not in ("", "0")
    return value is False or bool(value)
