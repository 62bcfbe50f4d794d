"""Finds the right spelling of a path that a user has written in the syntax of JSONPath, XPath or another option. Pure.

A field of JSON or a column may have any name, so most of these spellings are only unlikely. XML limits its names.
"""

import re
from collections.abc import Iterator
from typing import Final, Literal

from msgspec import Struct

PathForm = Literal["fields", "lists", "name", "request", "into", "parameter"]
"""The way in which an option names fields. "fields": names with dots, without `body.`, which pass through lists.
"lists": the same, and `[*]` may follow a name. "name": one name, at any depth.
"request": names with dots that a value is written to, where a number is an item and `body.` is optional.
"into": a `TreePath` without brackets, to which a step writes.
"parameter": the name of a query parameter, or such a `TreePath` into a request if it begins with `body.`."""

_Rewrite = tuple[str, str]
"""A pattern and its replacement."""

_XML_NAME: Final = re.compile(r"#[a-z]+|@?(?![\d-])(?:[\w:-]|[^\x00-\x7f])+")
_URL: Final = re.compile(r"\w://|^urn:")
_ANY_DEPTH: Final = re.compile(r"^\$\.\.|//|\*\*|^\*\.")
_QUOTED_NAME: Final = r"""\[(?:"([^"]*)"|'([^']*)')\]"""
_ITEM: Final = r"(?<!\s)\[(?:-?\d*|[^\[\]=]+=[^\[\]]*)\]"
"""`[]`, `[0]` and `[type=ship]`, but not the unit in `Size [cm]`."""

_ROOT: Final[_Rewrite] = (r"^(?:\$(?:\[\*?\])?[./]|\$(?=\[)|\.?/|\.|\[\*?\]\.)", "")
_BODY: Final[_Rewrite] = (r"^body(?:\[\*?\])?\.", "")
_BODY_BEFORE_ROOT: Final[_Rewrite] = (r"^body\.(?=[^.]+\.)", "")
"""In `body.Total` of XML, `body` can only be the root element."""
_ROWS: Final[_Rewrite] = (r"^(?:body\.)?rows(?:\[\*?\d*\]|\.\*)?[./]", "")
_SLASH: Final[_Rewrite] = (r"(?<=\S)/(?=\S)", ".")
_QUOTES: Final[_Rewrite] = (rf"\.?{_QUOTED_NAME}", r".\1\2")
_SEGMENT_DASH: Final[_Rewrite] = (r"(?<![^.])([A-Z][A-Z0-9]{0,2})-(?=\d)", r"\1.")
_XML_SIGNS: Final[tuple[_Rewrite, ...]] = (
    (r"\s*\.\s*", "."),
    (r"(?<=[\w\]])@(?![^\[]*\])", ".@"),
    (r"\.(?:text\(\))?$", ""),
)
_PREFIX: Final[_Rewrite] = (r"(?<![^.])[\w-]+:(?![^\[]*\])", "")


class FormatNames(Struct, frozen=True, kw_only=True):
    """Describes which field names a data format such as XML or HL7 can have, to recognise misspelt paths.

    The default is a format that allows any name.
    """

    is_xml: bool = False
    has_prefixes: bool = False
    is_numbered: bool = False
    resolves_names: bool = False
    """The format reads spellings of its own, such as `PID-5`."""
    is_flat: bool = False


ANY_NAMES: Final = FormatNames()


class Misspelling(Struct, frozen=True):
    """A probable mistake in a path, with its correction.

    `name` is the part of the path that would be taken for the name of a field. `meant` is the right spelling, or ""
    when it is not known. `is_certain` says that no document can have this name. `lacks_root` says that a path into XML
    does not begin with the root element.
    """

    name: str
    meant: str
    is_certain: bool = False
    lacks_root: bool = False


def find_misspelling(text: str, form: PathForm, names: FormatNames = ANY_NAMES) -> Misspelling | None:
    """Finds a probable mistake in an option's path to a field, such as JSONPath syntax. Returns None if it is
    plausible.
    """
    if not names.is_xml and _URL.search(text):
        return None
    if form == "parameter":
        return _misspelt_parameter(text)
    if form == "name":
        return _misspelt_name(text)
    if names.is_flat:
        meant = _rewrite(text, (r"^\$\.", ""), _ROWS, _BODY)
        return None if meant == text else Misspelling(text, meant)
    meant = _rewrite(text.strip(), *_rewrites(form, names))
    parts = [part.removesuffix("[*]") if form == "lists" else part for part in text.split(".")]
    is_known = meant != text and not _ANY_DEPTH.search(text)
    impossible = _impossible_in_xml(parts, names) if names.is_xml and text else None
    if impossible is not None:
        return Misspelling(impossible or text, meant if is_known else "", is_certain=True)
    if names.is_xml and form != "request" and len(parts) == 1:
        return Misspelling(text, "", lacks_root=True)
    if meant == text:
        return None
    return Misspelling(_changed_name(text, meant), meant if is_known else "")


def find_body_misspelling(text: str, names: FormatNames, *, has_items: bool = True) -> Misspelling | None:
    """The fault in a valid `TreePath`. A name in quotes is meant as it is. `has_items`: the option takes brackets.

    No fault is certain, because an earlier step may have put any name into the body."""
    if re.search(_QUOTED_NAME, text) or _URL.search(text):
        return None
    rewrites: list[_Rewrite] = [(r"^body\.(?:\$\.|/(?!/))", "body.")]
    rewrites.append((r"^body\.rows/", "body.rows.") if names.is_flat else (r"/(?![^\[]*\])", "."))
    rewrites.append((r"\.\*(?![^.])", "[*]" * has_items))
    if not names.is_flat and not names.is_numbered:
        index = r"\d+" if names.is_xml else "0"
        rewrites.append((rf"\.({index})(?![^.])", r"[\1]" * has_items))
    meant = _rewrite(text, *rewrites, *_format_rewrites(names))
    if meant == text:
        return None
    name = _changed_name(text, meant).partition("[")[0]
    return Misspelling(name, "" if _ANY_DEPTH.search(text) else meant)


def _rewrites(form: PathForm, names: FormatNames) -> Iterator[_Rewrite]:
    """Yields the regex substitutions, in their order, that turn a path in another syntax such as JSONPath into one of
    this form.
    """
    yield _ROOT
    yield _SLASH
    if form == "request" and not names.is_xml:
        yield r"\[(\d+)\](?=\.)", r".\1"  # other brackets are usual in the names of a form
        return
    yield _QUOTES
    yield _ROOT
    if form != "request":
        yield _BODY_BEFORE_ROOT if names.is_xml else _BODY
    yield _ITEM, ""
    yield r"\.\*(?![^.])", ""
    if form != "lists":
        yield r"\[\*\]", ""
    if not names.is_numbered:
        yield r"\.\d+(?![^.])" if names.is_xml else r"\.0(?=\.)", ""
    yield from _format_rewrites(names)


def _format_rewrites(names: FormatNames) -> Iterator[_Rewrite]:
    if names.is_numbered and not names.resolves_names:
        yield _SEGMENT_DASH
    if names.is_xml:
        yield from _XML_SIGNS
    if names.is_xml and not names.has_prefixes:
        yield _PREFIX


def _rewrite(text: str, *rewrites: _Rewrite) -> str:
    for pattern, replacement in rewrites:
        text = re.sub(pattern, replacement, text)
    return text


def _misspelt_name(text: str) -> Misspelling | None:
    """Returns the misspelling if a path is written where a single name is expected, and else None.

    Columns such as `No.` and `Name / Title` are no paths.
    """
    path = _rewrite(text.strip(), _QUOTES, (_ITEM, ""), (r"\[\*\]|\.\*$|[./](?:#text|text\(\))$", ""))
    name = re.split(r"(?<!\s)[./@:](?=\S)", path)[-1]
    return None if name == text else Misspelling(text, name)


def _misspelt_parameter(text: str) -> Misspelling | None:
    """Returns the misspelling in a parameter that begins with `body.`, or None. A query parameter may have any name.

    For an item of a list there is no right spelling.
    """
    found = find_body_misspelling(text, ANY_NAMES) if text.startswith("body.") else None
    return Misspelling(found.name, "") if found is not None and "[" in found.meant else found


def _impossible_in_xml(parts: list[str], names: FormatNames) -> str | None:
    """Returns the first name in a path that no field of an XML body can have, or None."""
    for part in parts:
        has_prefix = ":" in part and not part.startswith("@")
        if not _XML_NAME.fullmatch(part) or (has_prefix and not names.has_prefixes):
            return part
    return None


def _changed_name(text: str, meant: str) -> str:
    """Returns the first name in a misspelt path that the corrected path `meant` lacks."""
    kept = re.split(r"\.|(?=\[)", meant) + meant.split(".")
    return next((name for name in text.split(".") if name and name not in kept), text)
