"""The codec `protobuf`: Protocol Buffers by a `.proto` file, or by the schemas of a registry.

`codec` frames messages, `reader` and `writer` convert them from and to trees, `wire` finds the values that the library
would drop or cut off. Begin with `ProtobufCodec` in `codec`.
"""

from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from esb_plugins.formats.protobuf.options import Options
lazy from esb_plugins.formats.protobuf.codec import ProtobufCodec

from esb import Codec, Component, Context, OptionError, Sample, TreeRules, hook


def check_options(options: Options) -> None:
    options.check(is_framed=options.framing == "registry")
    if options.schema is None and options.framing == "record":
        hint = 'add schema = "contracts/NAME@1.proto", or framing = "registry"'
        raise OptionError("schema", "a Protobuf message does not contain its schema", hint, code="E922")


def open_codec(options: Options, context: Context) -> AbstractAsyncContextManager[Codec]:
    check_options(options)
    return nullcontext(ProtobufCodec(options, context))


@hook
def esb_codecs() -> list[Component[Any]]:
    return [
        Component(
            kind="codec",
            name="protobuf",
            about="Protocol Buffers, by a `.proto` file or by the schemas of a registry",
            options=Options,
            main="format",
            source_fields=lambda options: ["schema_id", "schema_type"],
            reach=Options.reach,
            calls=Options.calls,
            traits=lambda options: ["record"],
            tree=TreeRules(typed=True),
            needs={"google.protobuf": "protobuf", "grpc_tools": "protobuf"},
            reading=frozenset({"max_size", "unknown", "connect_types"}),
            writing=frozenset({"subject", "register"}),
            open=open_codec,
            sample=Sample(
                body=b"\x0a\x03A-1\x10\x02",
                options={"schema": "maps/order.proto", "framing": "record"},
                files={"maps/order.proto": 'syntax = "proto3"; message Order { string id = 1; int64 qty = 2; }'},
            ),
            example='do = [{ read = "protobuf", framing = "registry" }, { write = "json" }]',
        )
    ]
