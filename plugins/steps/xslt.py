"""The step `xslt`: transforms XML with XSLT. Stylesheets read only `contracts/` and `maps/`, and no network."""

from collections.abc import Iterable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from msgspec import Struct
lazy from esb_plugins.formats.xml.stylesheet import load_stylesheet

from esb import Component, Context, Expression, Reach, Step, hook


class XsltOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `xslt`.

    `stylesheet` is a file beside the configuration. `params` are expressions over the message.
    """

    stylesheet: str
    params: Mapping[str, Expression] = {}


def _open(options: XsltOptions, context: Context) -> AbstractAsyncContextManager[Step]:
    return nullcontext(load_stylesheet(options.stylesheet, options.params, context))


XSLT = Component(
    kind="step",
    name="xslt",
    about="Transforms XML by a stylesheet in XSLT 1.0, 2.0 or 3.0",
    options=XsltOptions,
    main="stylesheet",
    reach=lambda options: Reach(reads=[options.stylesheet]),
    open=_open,
    trusted=True,
    example='{ xslt = "maps/order.xsl", params = { run = \'header["x-run"]\' } }',
)


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [XSLT]
