"""The function `xpath("...")` of expressions: reads values from XML without decoding it, with the configured
prefixes."""

from collections.abc import Mapping
from decimal import Decimal
from typing import Any, Final

from esb_plugins.formats.xml.parser import Element, Parser
from lxml import etree

from esb import ExpressionError, MissingField, sized_cache

_MAX_CACHED_BYTES: Final = 4_000_000
_parser: Final = Parser()


class XPath:
    """Evaluates paths on the raw body."""

    def __init__(self) -> None:
        self._cached: tuple[bytes, Element] | None = None

    def __call__(self, scope: Mapping[str, Any], path: Any) -> Any:
        """Evaluates a path on the variable `raw` of the scope.

        Raises MissingField when nothing matches, and DecodeError when `raw` is not XML.
        """
        if not isinstance(path, str):
            raise ExpressionError("xpath takes a string: the path", text=str(path))
        prefixes: Mapping[str, str] = scope.get("namespaces", {}) or {}
        try:
            evaluate = _compile(path, tuple(sorted(prefixes.items())))
            result = evaluate(self._parse_root(scope["raw"]))
        except etree.XPathError as error:
            raise ExpressionError(f"xpath: {error}", text=path) from None
        if isinstance(result, list):
            return _text_values(result, path)
        return _exact_number(result, path) if isinstance(result, float) else result

    def _parse_root(self, raw: bytes) -> Element:
        """Returns the parsed document.

        The last one is cached, because several expressions are evaluated on each message.
        """
        last = self._cached
        if last is not None and last[0] is raw:
            return last[1]
        root = _parser.parse(raw)
        self._cached = (raw, root) if len(raw) <= _MAX_CACHED_BYTES else None
        return root


def _text_values(matches: list[Any], path: str) -> Any:
    """Returns the text of a single match, or a list for several. Raises MissingField for none."""
    if not matches:
        raise MissingField(f"xpath: there is nothing at {path}", text=path)
    texts = [item if isinstance(item, str) else "".join(item.itertext()) for item in matches]
    return texts[0] if len(texts) == 1 else texts


def _exact_number(value: float, path: str) -> Decimal | int:
    """Converts a number of XPath to an integer or a decimal. Raises ExpressionError for NaN and infinity."""
    if value.is_integer():
        return int(value)
    number = Decimal(repr(value))
    if not number.is_finite():
        raise ExpressionError(f"xpath: {path} is no number", text=path)
    return number


@sized_cache(256)
def _compile(path: str, prefixes: tuple[tuple[str, str], ...]) -> Any:
    return etree.XPath(path, namespaces=dict(prefixes), regexp=False, smart_strings=False)
