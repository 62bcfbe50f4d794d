"""The codec `xml` and the function `xpath`. A changed document is edited in place where possible.

Reading: `parser` (bytes to elements, safely), `reader` or `jsonml` (elements to a tree), `element_stream` (split),
`simple_reader` (a shorter way for simple documents, with `shape_pattern`).
Writing: `editor` chooses between `patch` (edit the original document) and `writer` (write a new one).
Begin with `codec`. It is imported when a configuration uses XML, because lxml takes 4 MB of memory.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import cached_property
from typing import Any

from esb_plugins.formats.limits import check_range
from esb_plugins.formats.xml.options import Options

from esb import Codec, Component, Context, ElementOrder, OptionError, Reach, Sample, Trait, TreeRules, hook

MAX_DEPTH = 250
"""The highest value of the option `depth`. The parser reads so many levels."""


class LateXPath:
    """Returns one text, a list when there are several matches, or the number or boolean that the path computes."""

    wants_scope = True
    reads_item = False

    def __call__(self, scope: Mapping[str, Any], path: Any) -> Any:
        return self._xpath(scope, path)

    @cached_property
    def _xpath(self) -> Callable[[Mapping[str, Any], Any], Any]:
        from esb_plugins.formats.xml.xpath import XPath

        return XPath()


def open_codec(options: Options, context: Context) -> AbstractAsyncContextManager[Codec]:
    from esb_plugins.formats.xml.codec import XmlCodec

    check_range("depth", options.depth, 1, MAX_DEPTH)
    check_range("max_attributes", options.max_attributes, 1, 10_000)
    check_range("indent", options.indent, 0, 16)
    if options.mode == "jsonml" and (options.arrays or options.types):
        raise OptionError("mode", "arrays and types have no effect with jsonml", "remove arrays and types")
    for path in options.cdata:
        if not re.fullmatch(r"[\w:-]+(\.[\w:-]+)*", path):
            raise OptionError("cdata", f'"{path}" is no path of an element', 'write for example "Order.Payload"')
    order = None if options.order is None else _order_of(options.order, context)
    return nullcontext(XmlCodec(options, context.namespaces(), order, context.config_format))


def _order_of(contract: str, context: Context) -> ElementOrder:
    try:
        order: ElementOrder | None = context.contract(contract).order
    except OptionError as error:
        problem = error.problems[0]
        raise OptionError("order", problem.message, problem.hint, code=problem.code) from error
    if order is None:
        hint = "name a contract whose file ends with .xsd"
        raise OptionError("order", f'"{contract}" is no XML Schema, and gives no order of elements', hint, code="E410")
    return order


def _traits(options: Options) -> Iterable[Trait]:
    yield "elements"
    if not options.types:
        yield "texts"
    if options.prefixes or options.mode != "tree":
        yield "own names"


@hook
def esb_codecs() -> list[Component[Any]]:
    return [
        Component(
            kind="codec",
            name="xml",
            about="XML with local names. Only changed parts of a document are written anew",
            options=Options,
            main="format",
            escapes=lambda field: r"<!\[CDATA\[|&(?:amp|lt|gt|quot|apos|#\w+);",
            reach=Reach.nothing,
            traits=lambda options: ["pure", *_traits(options)],
            tree=TreeRules(xml=True, only_texts=True),
            reading=frozenset({"arrays", "types", "prefixes", "max_attributes", "max_size"}),
            writing=frozenset({"root", "declaration", "indent", "empty", "cdata", "nulls", "order"}),
            open=open_codec,
            sample=Sample(
                body='<Order id="Ä-1"><Line>a &amp; b</Line><Line>c</Line></Order>'.encode(),
                parts="Order.Line",
                options={"arrays": ["Order.Line"], "types": None},
            ),
            example='do = [{ read = "xml", arrays = ["Order.Lines.Line"], types = { "Order.Total" = "decimal" } }]',
        )
    ]


@hook
def esb_functions() -> Mapping[str, Callable[..., Any]]:
    return {"xpath": LateXPath()}
