"""The step `split`: creates one message for each row, element or item.

The bus runs it part by part from the store: after a crash it continues where it stopped.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from esb import (
    Component,
    Context,
    Expression,
    MessageError,
    OptionError,
    Percent,
    Program,
    StepEffect,
    Template,
    TreePath,
    TreeRules,
    hook,
)

AllowsBad = Callable[[int, int], bool]


class SplitOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `split`.

    `path` is a path, not CEL: `"body.Order.Lines.Line"`, `"rows"` for CSV, `"body"` for a JSON array.

    `carry` are values of the whole message that every part sees as `parent.NAME`. With `whole` the entire input is read
    before the first part is made. `once`, `keys` and `order_by` are evaluated for each part. With `keep =
    "undelivered"` a part that is delivered at once is only counted, not stored. With more invalid parts than `max_bad`
    no part is made. At most `size` rows are stored and sent together.
    """

    path: str
    carry: dict[str, Expression] = {}
    whole: bool = False
    once: Template | None = None
    keys: dict[str, Template] = {}
    keep: Literal["all", "undelivered"] = "all"
    max_bad: int | str | None = None
    order_by: Template | None = None
    size: Annotated[int, Meta(ge=1, le=5000)] = 500


class Split:
    """The settings that the bus splits a body with. `path` has no leading `body`; `carry` is compiled."""

    def __init__(
        self, path: str, carry: Mapping[str, Program], whole: bool, allows_bad: AllowsBad | None = None
    ) -> None:
        self.path = path
        self.carry = carry
        self.whole = whole
        self.allows_bad = allows_bad
        self._keys = () if path in ("", "rows") else TreePath.parse(f"body.{path}", ("body",)).keys

    def items(self, tree: Any, format: str = "") -> list[Any]:
        """Returns the parts of a tree in memory.

        Null and an absent last name are an empty list. An element, segment or field that occurs once is a list of one.
        Raises MessageError when another name of the path is missing, or the value is not a list.
        """
        if type(tree) is bytes:
            raise MessageError("split: the body has not been read. Add a read before it", code="M280", place="body")
        if format == "text" and not self._keys and isinstance(tree, dict) and "rows" not in tree:
            raise MessageError('split: a text has lines only with { read = "text", many = true }', code="M283")
        rules = TreeRules.of(format)
        has_messages = isinstance(tree, dict) and (rules.messages in tree or rules.is_one_message(tree))
        keys = self._keys or ((rules.messages,) if rules.messages and has_messages else ())
        if keys[:1] == (rules.messages,) and rules.is_one_message(tree):
            tree = {rules.messages: [tree]}  # a file with one message has no list
        if self._keys and rules.messages_of(tree, self._keys[0]) is not None:
            text = (
                f"split: body.{self.path} is meant for one message, but the body has a list of them. "
                f'Split "body.{rules.messages}" in an earlier route'
            )
            raise MessageError(text, code="M751", place=f"body.{self.path}")
        if isinstance(tree, dict) and "rows" in tree:
            is_only_rows = not self.path and len(tree) == 1 and format != "xml"
            tree = tree["rows"] if self.path == "rows" or is_only_rows else tree
        return _items_at(tree, keys, rules)


def _items_at(tree: Any, keys: tuple[str, ...], rules: TreeRules) -> list[Any]:
    """Returns the items of the lists at a path of the tree. Raises MessageError.

    The path may lead through lists. One of their items is enough to have its next name.
    """
    may_be_single = rules.xml or rules.numbered
    values = [tree]
    place = "body"
    for level, key in enumerate(keys, 1):
        owners = list(_without_lists(values))
        if may_be_single:
            owners = [{} if _is_empty(owner) else owner for owner in owners]
        if not all(isinstance(owner, dict) for owner in owners):
            raise MessageError(f"split: {place} has no fields, so no {key}", code="M283", place=place)
        values, place = [owner[key] for owner in owners if key in owner], f"{place}.{key}"
        if owners and not values and level < len(keys):
            raise MessageError(f"split: {place} is missing", code="M283", place=place)
    values = [value for value in values if value is not None or (rules.xml and keys)]  # an element with xsi:nil
    if not may_be_single and not all(isinstance(value, list) for value in values):
        hint = "To read a single value as a list of one, name it in arrays of the read step"
        raise MessageError(f"split: {place} is no list. {hint}", code="M283", place=place)
    return [item for value in values for item in (value if isinstance(value, list) else [value])]


def _without_lists(values: list[Any]) -> Iterator[Any]:
    for value in values:
        yield from _without_lists(value) if isinstance(value, list) else [value]


def _is_empty(value: Any) -> bool:
    return value is None or (isinstance(value, str) and not value.strip())


def _parse_path(text: str) -> str:
    if text in ("body", "rows"):
        return "" if text == "body" else text
    hint = 'a split takes a path, not CEL: "body.Order.Lines.Line", "rows" for CSV, "body" for a JSON array'
    try:
        TreePath.parse(text, ("body",))
    except ValueError as error:
        raise OptionError("path", str(error), hint, code="E231") from error
    if "[" in text:
        raise OptionError("path", f'"{text}" is not a path of dotted names', hint, code="E231")
    return text.removeprefix("body.")


def _parse_max_bad(limit: int | str | None) -> AllowsBad | None:
    """Returns a test of whether `max_bad` allows so many invalid parts of a total, or None without a limit. Raises
    OptionError.
    """
    if limit is None:
        return None
    count = 0 if limit == "any" else limit
    if isinstance(count, int) and count >= 0:
        return lambda bad, total: bad <= count
    with suppress(ValueError):
        if (share := Percent.parse(limit)) < 1:
            return lambda bad, total: round(bad / total, 12) <= round(share, 12)
    hint = 'write a share below 100% such as "5%", a number of parts, or "any" to allow no invalid part'
    raise OptionError("max_bad", f'"{limit}" is no limit for invalid parts', hint)


def _open(options: SplitOptions, context: Context) -> AbstractAsyncContextManager[Split]:
    carry = {name: context.expression(text) for name, text in options.carry.items()}
    return nullcontext(Split(_parse_path(options.path), carry, options.whole, _parse_max_bad(options.max_bad)))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="split",
            about="Splits a message: each row, element or item at a path becomes a message.",
            options=SplitOptions,
            main="path",
            open=_open,
            trusted=True,
            traits=lambda options: ["pure"],
            effect=lambda options: StepEffect(
                body="parts", needs_tree=True, reads_only_options=True, rows=options.size
            ),
            example="""do = [
  { read = "xml" },
  { split = "body.Order.Lines.Line", carry = { order = 'body.Order["@id"]' } },
]""",
        )
    ]
