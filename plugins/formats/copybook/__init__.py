"""The codec `copybook`: COBOL records, described by their copybook.

It supports EBCDIC code pages, zoned, packed and binary numbers, REDEFINES and OCCURS. `layout` parses the copybook,
`records` reads and writes records, and `numbers` their numbers. Begin with `codec`.
"""

from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from esb_plugins.formats.copybook.options import Options
lazy from esb_plugins.formats.copybook.codec import load_codec

from esb import Codec, Component, Context, Reach, Sample, hook


def open_codec(options: Options, context: Context) -> AbstractAsyncContextManager[Codec]:
    return nullcontext(load_codec(options, context))


@hook
def esb_codecs() -> list[Component[Any]]:
    return [
        Component(
            kind="codec",
            name="copybook",
            about="COBOL records, described by their copybook, in EBCDIC or another encoding",
            options=Options,
            main="format",
            reach=lambda options: Reach(reads=[options.layout]),
            traits=lambda options: ["pure", "rows"],
            reading=frozenset({"max_size", "when", "short"}),
            writing=frozenset({"signs"}),
            open=open_codec,
            sample=Sample(
                body=b"\xc1\x60\xf1\x01\x2c",
                parts="rows",
                files={
                    "maps/order.cpy": "       01 ITEM.\n         05 SKU PIC X(3).\n         05 QTY PIC S9(3) COMP-3.\n"
                },
            ),
            example='do = [{ read = "copybook", layout = "maps/order.cpy", encoding = "cp500" }, { write = "json" }]',
        )
    ]
