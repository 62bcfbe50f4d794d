"""Codecs for tests, made from options as a configuration gives them."""

import codecs
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec
from esb_plugins.formats import csv, json, xml
from esb_plugins.formats.xml.codec import XmlCodec
from support.plugin_context import FakeServices, make_context, options_of

from esb import Component, DecodeError, as_declared
from esb.expressions import Environment
from esb.plugin.option_types import decode_option


def json_codec(**options: Any) -> json.JsonCodec:
    return json.JsonCodec(msgspec.convert(options, json.Options, dec_hook=decode_option))


def csv_codec(**options: Any) -> csv.CsvCodec:
    return csv.CsvCodec(msgspec.convert(options, csv.Options, dec_hook=decode_option), None, {})


def xml_codec(known: Mapping[str, str] | None = None, **options: Any) -> XmlCodec:
    """`known` are the configuration's `[namespaces]`."""
    return XmlCodec(msgspec.convert(options, xml.Options, dec_hook=decode_option), known or {})


def cut(body: bytes, size: int) -> list[bytes]:
    """A body as a stream of small chunks."""
    return [body[at : at + size] for at in range(0, len(body), size)]


def mistaken(body: bytes, encoding: str) -> bool:
    """Whether random letters look like another encoding, so that the document would be refused."""
    try:
        b"".join(as_declared([body], codecs.lookup(encoding).name))
    except DecodeError:
        return True
    return False


def opened(component: Component[Any], folder: Path = Path(), **options: Any) -> Any:
    """Any codec, with its files in a folder; `when` is compiled as a configuration's expressions are."""
    services = FakeServices(folder=folder, codecs={"json": json_codec()})
    services.expression = Environment().compile  # type: ignore[method-assign, assignment]
    context = make_context(services)
    with component.open(options_of(component, **options), context) as codec:  # type: ignore[attr-defined]
        return codec


class Feed:
    """A large body in chunks, which knows how much of it was asked for."""

    def __init__(self, body: bytes, chunk: int = 65_536) -> None:
        self.taken = 0
        self._body = body
        self._chunk = chunk

    def __iter__(self) -> Iterator[bytes]:
        while self.taken < len(self._body):
            start, self.taken = self.taken, self.taken + self._chunk
            yield self._body[start : self.taken]
