"""Keeps each cell of a row within its part of an address: scheme, host, path or query (RFC 3986, section 3). Pure."""

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final
from urllib.parse import unquote

from esb.config.sections.files.templates import fill_placeholders
from esb.config.sections.option_values import leaves
from esb.config.toml.keys import CONNECTION

FIELD: Final = re.compile(r"(?<!\$)\$\{([a-z][a-z0-9_]*)\}")
_VARIABLE: Final = re.compile(r"\{\s*var\.(\w+)\s*\}")
_URL: Final = re.compile(r"([A-Z]+ +)?([\w+:-]+:)?//")
_WITHOUT_SCHEME: Final = re.compile(r"([\w.-]+:\d+,? *|[\w-]+\.[\w.-]+:\w+,? *)+|[\w.+-]+@[\w.-]+")
"""`HOST:PORT`, a list of these, or a mail address."""
_ODBC: Final = re.compile(r"(^|[;:])\s*(driver|dsn|server)=", re.IGNORECASE)


def check_addresses(
    values: Mapping[str, Any],
    known: Mapping[str, Any],
    given: Collection[str],
    variables: Mapping[str, Any],
    adapters: Collection[str] = (),
) -> Iterator[tuple[str, str]]:
    """Yields each `given` field of a template whose value would escape from its part of an address, with advice.

    Only the first such field of each address is reported. Beside a connection, the keys of the `adapters` hold a path.
    """
    marks = {**known} | {name: f"${{{name}}}" for name in given}
    texts = list(leaves(values))
    with_connection = {path[:-1] for path, _ in texts if path[-1] == CONNECTION}
    for path, written in texts:
        if "${" not in str(written):
            continue
        text = str(fill_placeholders(written, marks))
        text = _VARIABLE.sub(lambda found: str(variables.get(found[1], found[0])), text)
        if path[:-1] in with_connection and path[-1] in ("path", *adapters):
            text = f"//server/{text}"
        shape = FIELD.sub("X", text)
        text = f"//{text}" if _WITHOUT_SCHEME.fullmatch(shape) else text
        for field in (field for field in FIELD.finditer(text) if field[1] in given):
            value = str(known[field[1]])
            before = text[: field.start()]
            after = text[field.end() :]
            filled = FIELD.sub(lambda other: str(known.get(other[1])), before)
            if _ODBC.search(shape):
                fault = "no ;" if ";" in value else ""
            elif _URL.match(shape) or text.startswith("//"):
                fault = _find_fault(value, filled, FIELD.sub("", before), FIELD.sub("", after))
            else:
                continue
            if fault:
                yield field[1], f"this field is a part of an address: write {fault}"
                break


def _find_fault(value: str, filled: str, before: str, after: str) -> str:
    """Returns advice on what to write if a value does not fit its place in a URL, and "" if it fits.

    `before` and `after` are the template's own texts around the field. `filled` is `before` with its fields.
    """
    _, slashes, begun = filled.partition("//")
    if not slashes:
        return "" if re.fullmatch(r"[\w+-]+", value) else "only letters and digits"
    if "?" in begun or "#" in begun:
        return "no & ; or #" if re.search("[&;#]", value) else ""
    host_begin = re.split("//|[@,]", before)[-1]
    host_end = re.split("[/?#]", after)[0]
    if "/" in begun or (value.startswith("/") and not host_end and re.search(r"[\w\]}]$", begun)):
        has_parent = ".." in re.split(r"[/\\;]", unquote(begun.rpartition("/")[2] + value))
        return 'no ? or #, and no ".."' if has_parent or re.search("[?#]", value) else ""
    pattern, words = _choose_host_rule(host_begin, host_end)
    return "" if re.fullmatch(pattern, value) else words


def _choose_host_rule(begin: str, end: str) -> tuple[str, str]:
    """Returns the pattern that a field in a URL's host must match, and that rule in words.

    `begin` and `end` are the template's texts around the field. After a fixed text, a dot would begin another domain.
    """
    if "@" in end:
        return r"[\w.+%-]+", "only letters, digits and . + % -"
    if not begin and not end:
        return r"([\w.-]+|\[[\w:.]+\])(:\d+)?", "only a host, or HOST:PORT"
    if not begin.strip(".-") or "." in re.split("[:,]", end)[0]:
        return r"[\w.-]+", "only letters, digits, dots and hyphens"
    if re.search(r"[.:].*[^.:-]$", begin):
        return r"(?!)", "a path that begins with /"
    return r"[\w-]+", "only letters, digits and hyphens"
