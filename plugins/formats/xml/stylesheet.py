"""Runs XSLT 1.0 stylesheets for the step `xslt`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from typing import Any

from esb_plugins.formats.xml.parser import SHARED_PARSER_MAX_BYTES, USUAL_MAX_TEXT_BYTES, Parser
from esb_plugins.formats.xml.thread_bound import ThreadParser, TransformPool
from lxml import etree

from esb import Context, DecodeError, Expression, Message, MessageError, OptionError, Program, element_text

PARSER_OPTIONS: Mapping[str, Any] = {
    "resolve_entities": False,
    "no_network": True,
    "huge_tree": False,
    "load_dtd": False,
}
_ALLOWED_FOLDERS = ("contracts", "maps")


class StylesheetResolver(etree.Resolver):
    """Resolves the includes of a stylesheet, only from the folders `contracts` and `maps` of the configuration.
    DENY_ALL alone still lets xsl:include read any file."""

    def __init__(self, folder: Path, read: Callable[[Path], bytes]) -> None:
        super().__init__()
        self._read = read
        self._allowed = [(folder / name).resolve() for name in _ALLOWED_FOLDERS]

    def resolve(self, url: Any, public_id: Any, context: Any) -> Any:  # type: ignore[override]  # the stubs lack it
        place = Path(url.removeprefix("file://")).resolve()
        try:
            content = self._read(place) if any(map(place.is_relative_to, self._allowed)) else b""
        except OSError:
            content = b""
        if not content:
            # lxml would ignore an error raised here and read the file. An empty document fails to parse instead.
            return self.resolve_string("", context, base_url=None)
        return self.resolve_string(content, context, base_url=str(place))


class Xslt:
    """Transforms the body into bytes. A `read` must follow to work with a tree."""

    def __init__(self, transform: Any, params: Mapping[str, Program]) -> None:
        self._transform = transform
        self._params = params
        self._shared = ThreadParser(**PARSER_OPTIONS)

    def apply(self, message: Message) -> Sequence[Message]:
        data = message.body if type(message.body) is bytes else self._xml_bytes(message)
        params = {
            name: etree.XSLT.strparam(_parameter_text(name, element_text(item.evaluate(message))))
            for name, item in self._params.items()
        }
        parser = self._shared.parser if len(data) <= SHARED_PARSER_MAX_BYTES else etree.XMLParser(**PARSER_OPTIONS)
        try:
            is_long = len(data) > USUAL_MAX_TEXT_BYTES
            document: Any = Parser().parse_whole(data) if is_long else etree.fromstring(data, parser)
            if document.getroottree().docinfo.doctype:
                document = etree.fromstring(
                    Parser().checked_utf8(data), etree.XMLParser(encoding="utf-8", **PARSER_OPTIONS)
                )
            made = bytes(self._transform(document, **params))
        except etree.XMLSyntaxError as error:
            raise DecodeError(f"no XML: {error.msg}", code="M288", line=error.lineno) from error
        except etree.XSLTError as error:
            raise MessageError(f"xslt: {error}", code="M287", place="xslt") from error
        fields = {"media_type": "application/xml", "format": "", "codec": None, "memory": None}
        return (message.with_(body=made, changed=True, **fields),)

    def _xml_bytes(self, message: Message) -> bytes:
        if not message.changed:
            return message.raw
        if message.format != "xml" or message.codec is None:
            raise MessageError('xslt: the body is not XML; add { write = "xml" } before it', code="M288", place="xslt")
        written: bytes = message.codec.encode(message.body, message.memory)
        return written


def _parameter_text(name: str, value: Any) -> str:
    if isinstance(value, (list, dict)):
        fault = f"xslt: params.{name} is a list or a map, and a parameter needs a text; use one item, or join"
        raise MessageError(fault, code="M261", place=f"params.{name}")
    return "true" if value is True else "false" if value is False else str(value)


def load_stylesheet(name: str, params: Mapping[str, Expression], context: Context) -> Xslt:
    """Compiles the stylesheet and its parameters. Raises OptionError."""
    path = context.resource(name)
    allowed = next((place for place in path.parents if place.name in _ALLOWED_FOLDERS), None)
    folder = context.folder if allowed is None else allowed.parent
    try:
        transform = TransformPool(partial(_compile, path, folder, cache(Path.read_bytes)))
    except (etree.XMLSyntaxError, etree.XSLTParseError) as error:
        raise OptionError("stylesheet", f"no stylesheet: {error}", "XSLT 1.0 in XML", code="E234") from error
    return Xslt(transform, {key: context.expression(text) for key, text in params.items()})


def _compile(path: Path, folder: Path, read: Callable[[Path], bytes]) -> Any:
    """`read` remembers the files, so that a later copy is the same stylesheet."""
    own_entities: Mapping[str, Any] = {**PARSER_OPTIONS, "resolve_entities": "internal"}
    parser = etree.XMLParser(**own_entities)
    parser.resolvers.add(StylesheetResolver(folder, read))
    deny_all = etree.XSLTAccessControl.DENY_ALL  # type: ignore[attr-defined]  # the stubs lack it
    return etree.XSLT(etree.fromstring(read(path), parser, base_url=str(path)), access_control=deny_all)
