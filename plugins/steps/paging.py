"""The pages of an API, as the step `enrich` and the source `poll` read them. Pure functions."""

import hashlib
import re
from codecs import BOM_UTF8
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal, Protocol

import msgspec
from msgspec import Struct

from esb import Context, ExpressionError, MissingField, OptionError, Program, TreePath, element_text

END_STATUSES: Final = (400, 404, 410, 416, 422)
"""Statuses with which an API refuses a page number behind the last page."""
NUMBER_HEADER: Final = "esb-page"
"""The header in which a target reports the page number of its URL."""

_LINK_VALUE: Final = re.compile(r'<([^<>]*)>((?:\s*;\s*[^\s=;,]+(?:\s*=\s*(?:"[^"]*"|[^",;]*))?)*)')
_REL_NEXT: Final = re.compile(r';\s*rel\s*=\s*(?:"(?:[^"]*\s)?next(?:\s[^"]*)?"|next\s*(?:;|$))', re.IGNORECASE)
_RANGE: Final = re.compile(r"\b(\d{1,18})-(\d{1,18})/(\d{1,18})")
_MORE_IN_JSON: Final = re.compile(
    rb'"(?:(@?odata\.nextLink|@?nextLink|__next|nextRecordsUrl|nextPageToken)"\s*:\s*"[^"]'
    rb'|(hasNextPage|has_more)"\s*:\s*true|(relation)"\s*:\s*"next")'
)
"""Fields that have no other meaning: of OData, Azure, Salesforce, Google, GraphQL, Stripe and FHIR."""
_MORE_FLAGS: Final = ("hasMore", "has_more")
_NEXT_FIELDS: Final = ("next", "next_cursor", "nextCursor", "next_page", "nextPage", "next_page_token")
"""Fields that a record may have too. They count only beside a list: at the top, or in one of `_PAGING_OBJECTS`."""
_PAGING_OBJECTS: Final = ("paging", "pagination", "links", "_links", "meta", "response_metadata")
_XML_LIST: Final = re.compile(rb"(?:\xef\xbb\xbf)?\s*(?:<[?!][^>]*>\s*)*<(?:[\w.-]+:)?(?:feed|Bundle)[\s>]")
_MORE_IN_XML: Final = re.compile(rb"""<(?:[\w.-]+:)?(?:link\s[^<>]*?\brel|relation\s+value)\s*=\s*["']next["']""")
"""The link of an Atom feed (RFC 5005, 3) or of a FHIR bundle."""


class PagingOptions(Protocol):
    """The options for paging that the step `enrich` and the source `poll` have in common."""

    @property
    def items(self) -> str | None: ...
    @property
    def next(self) -> str | None: ...
    @property
    def next_method(self) -> str | None: ...
    @property
    def cursor(self) -> str | None: ...
    @property
    def page(self) -> str | None: ...
    @property
    def first(self) -> int | None: ...
    @property
    def step(self) -> int | Literal["items"] | None: ...
    @property
    def end(self) -> tuple[int, ...] | None: ...


class PageRequest(Struct, frozen=True, omit_defaults=True):
    """The page that a step asks a target for: at the `address` that a response has named, or with this `value` in a
    query `parameter`. The statuses in `end` are responses, and no failures."""

    address: str = ""
    method: str = ""
    parameter: str = ""
    value: str | None = None
    end: tuple[int, ...] = ()


def check_paging(options: PagingOptions) -> None:
    """Raises OptionError for options that do not fit together."""
    if options.next is not None and options.page is not None:
        raise OptionError("page", "next and page cannot be combined", "remove one of them")
    if options.cursor is not None and options.page is None:
        hint = 'write page = "after" for a query parameter, or page = "body.variables.after" for a field of the request'
        raise OptionError("cursor", "cursor needs page, which names its place in the next request", hint)
    if options.page is not None and options.items is None:
        raise OptionError("page", "page needs items", "write items = 'body.data'")
    if options.next_method is not None and options.next is None:
        raise OptionError("next_method", "next_method needs next", "write next = 'body.next'")
    for name, value, least in (("first", options.first, 0), ("step", options.step, 1)):
        if value is not None and options.page is None:
            raise OptionError(name, f"{name} needs page", 'write page = "page"')
        if value is not None and options.cursor is not None:
            raise OptionError(name, f"{name} is for page numbers, and has no effect with cursor", "leave it out")
        if isinstance(value, int) and value < least:
            raise OptionError(name, f"{name} must be {least} or more")
    if any(not 400 <= status <= 599 for status in options.end or ()):
        raise OptionError("end", "end may list only statuses from 400 to 599", "write end = [404]")
    page_field(options)


def page_field(options: PagingOptions) -> TreePath | None:
    """The field of the request's body that `page` names; None for a query parameter. Raises OptionError."""
    return TreePath.field(options.page, "page") if options.page and options.page.startswith("body.") else None


def end_statuses(options: PagingOptions) -> tuple[int, ...]:
    """Returns the HTTP statuses by which an API says that the requested page is behind the last one.

    A link or a cursor has none by default: it may have expired.
    """
    if options.end is not None:
        return options.end
    return END_STATUSES if options.page is not None and options.cursor is None else ()


def compile_option(context: Context, option: str, text: str | None) -> Program | None:
    """Compiles the expression of an option. Raises OptionError with the name of the option."""
    try:
        return None if text is None else context.expression(text)
    except OptionError as error:
        problem = error.problems[0]
        raise OptionError(option, problem.message, problem.hint, code=problem.code, offset=error.offset) from error


def next_link(header: str) -> str | None:
    """Returns the address with `rel="next"` in a Link header (RFC 8288), or None."""
    return next((found[1] for found in _LINK_VALUE.finditer(header) if _REL_NEXT.search(found[2])), None)


def further_page(
    status: int, headers: Mapping[str, str], body: bytes, *, is_paged: bool = False, state: str = ""
) -> str:
    """Describes the sign that a response is only one page of a list, or returns "" if there is none.

    With `is_paged`, only signs of later pages count. `state` has the expressions with which a poll remembers its
    position.
    """
    if next_link(headers.get("link", "")):
        return 'its header Link has rel="next"'
    if status == 206:
        found = _RANGE.search(headers.get("content-range", ""))
        is_last = is_paged if found is None else int(found[2]) + 1 >= int(found[3]) and (is_paged or not int(found[1]))
        if not is_last:
            return "its status is 206"
    if _XML_LIST.match(body) and _MORE_IN_XML.search(body):
        return 'it has a link with the relation "next"'
    field = _MORE_IN_JSON.search(body)
    name = _field_beside_list(body, state) if field is None else field[field.lastindex or 0].decode()
    return f"its field {name} says so" if name else ""


def _field_beside_list(body: bytes, state: str) -> str:
    """Returns the name of a JSON field beside a list that announces a further page, or "". A field that `state` reads
    does not count, because the next poll follows it.
    """
    try:
        page = msgspec.json.decode(body.removeprefix(BOM_UTF8)) if b'"next' in body or b'"hasMore"' in body else None
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return ""
    if not isinstance(page, dict) or not any(map(_has_list, page.values())):
        return ""
    objects = [found for found in (*map(page.get, _PAGING_OBJECTS), page) if isinstance(found, dict)]
    fields = {name: value for found in objects for name, value in found.items()}
    if any(name in fields and name in state for name in _NEXT_FIELDS):
        return ""
    if flag := next((name for name in _MORE_FLAGS if isinstance(fields.get(name), bool)), ""):
        return flag if fields[flag] else ""
    return next((name for name in _NEXT_FIELDS if _names_page(name, fields.get(name))), "")


def _has_list(value: Any) -> bool:
    return list in map(type, value.values() if isinstance(value, dict) else [value])


def _names_page(name: str, value: Any) -> bool:
    """Whether the value of a field such as `next_cursor` points to a further page.

    A plain `next` must be an address: it may also be a day or a step of a workflow.
    """
    if isinstance(value, dict):
        return any(map(value.get, ("href", "after", "uri")))
    if name == "next":
        return isinstance(value, str) and value.startswith(("http://", "https://", "/", "?"))
    return bool(value) and value not in ("0", -1)


def evaluate_items(items: Program, scope: Mapping[str, Any]) -> Any:
    """Evaluates the expression of the option `items` on a page. Raises MissingField or ExpressionError."""
    try:
        return items.evaluate(scope)
    except MissingField:
        raise
    except ExpressionError:
        return items.evaluate({**scope, "body": _without_blanks(scope["body"])})


def _without_blanks(tree: Any) -> Any:
    """Returns the tree with "" for texts of white space: an empty XML element may contain a line break."""
    if isinstance(tree, str):
        return tree if tree.strip() else ""
    if isinstance(tree, Mapping):
        return {name: _without_blanks(value) for name, value in tree.items()}
    return [_without_blanks(value) for value in tree] if isinstance(tree, list) else tree


def list_of_items(items: Any, page: Any, *, is_xml: bool) -> Sequence[Any] | None:
    """Returns the value of `items` as a list, or None if it is none. Many APIs send a single item without a list, and
    in XML there is no difference between an element and a list of one."""
    if isinstance(items, list):
        return items
    if items is page:
        return None
    if items is None or items == {}:
        return []
    if isinstance(items, Mapping):
        is_wrapper = len(items) == 1 and isinstance(next(iter(items.values())), list)
        return None if is_wrapper else [items]
    return ([items] if items.strip() else []) if isinstance(items, str) and is_xml else None


def pointer_to_next(program: Program, scope: Mapping[str, Any]) -> Any:
    """Returns the value of `next` or `cursor`, or None behind the last page. Raises ExpressionError."""
    if scope["body"] is None:
        return None
    try:
        value = element_text(program.evaluate(scope))
    except MissingField:
        return None
    return None if value is False or value == [] or (isinstance(value, str) and not value.strip()) else value


def digests_of(bodies: Sequence[bytes]) -> tuple[str, ...]:
    """Returns a digest of each item of a page."""
    return tuple(hashlib.sha256(body).hexdigest()[:32] for body in bodies)
