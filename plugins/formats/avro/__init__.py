"""The codec `avro`: Avro files and single records, with the library fastavro.

Dates and times are texts in the tree, decimals are exact. `codec` reads and writes, `container` splits a file into
blocks, `schemas` checks schemas, `trees` and `values` convert values. Begin with `AvroCodec` in `codec`.
"""

from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path
from typing import Any

from esb_plugins.formats.avro.options import Options
lazy from esb_plugins.formats.avro.codec import AvroCodec
lazy from esb_plugins.formats.avro.schemas import parse_schema, prepare_reading, with_references

from esb import Codec, Component, Context, OptionError, RegistryFraming, Sample, hook


def open_codec(options: Options, context: Context) -> AbstractAsyncContextManager[Codec]:
    options.check(is_framed=options.framing == "registry")
    if options.schema is None and options.framing in ("record", "object"):
        raise OptionError("framing", "a single record does not contain its schema", "add schema", code="E386")
    try:
        own = options.read_schema(context, "AVRO")
        schema = None if own is None else parse_schema(with_references(own))
    except ValueError as error:
        raise OptionError("schema", f"{Path(str(options.schema)).name}: {error}", code="E386") from error
    registry = RegistryFraming(options, context, "AVRO", prepare_reading, own)
    return nullcontext(AvroCodec(schema, options, registry, context))


@hook
def esb_codecs() -> list[Component[Any]]:
    return [
        Component(
            kind="codec",
            name="avro",
            about="Avro files and single records",
            options=Options,
            main="format",
            source_fields=lambda options: ["schema_id", "schema_type"],
            reach=Options.reach,
            calls=Options.calls,
            traits=lambda options: ["rows"] if options.framing == "file" else ["record"],
            needs={"fastavro": "avro"},
            reading=frozenset({"max_size"}),
            writing=frozenset({"packing", "subject", "register"}),
            open=open_codec,
            sample=Sample(
                body=b"\x06A-1",
                options={"schema": "maps/order.avsc", "framing": "record"},
                files={"maps/order.avsc": '{"type":"record","name":"Order","fields":[{"name":"id","type":"string"}]}'},
            ),
            example='do = [{ read = "avro" }, { write = "json" }]',
        )
    ]
