"""The functions that read and write JSON or XML inside a field. Each imports its codec when it is first called."""

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any

lazy from esb_plugins.formats.json import JsonCodec
lazy from esb_plugins.formats.json import Options as JsonOptions
lazy from esb_plugins.formats.xml.codec import XmlCodec
lazy from esb_plugins.formats.xml.options import Options as XmlOptions

from esb import Codec, Encoding, MessageError, encode_limited, hook, refuse_misread_numbers


@lru_cache(1)
def _json_codec() -> Codec:
    return JsonCodec(JsonOptions())


@lru_cache(100)
def _xml_codec(encoding: Encoding | None = None, arrays: tuple[str, ...] = ()) -> Codec:
    return XmlCodec(XmlOptions(encoding=encoding, arrays=list(arrays), declaration=False, nulls="empty"), {})


def _read(codec: Codec, document: Any, function: str) -> Any:
    """Parses a text or bytes with the codec, and returns the tree. Null or an empty document gives null."""
    if document is None:
        return None
    if not isinstance(document, (str, bytes)):
        raise MessageError(f"{function}() takes a string or bytes", code="M254")
    body = document.strip().encode("utf-8", "surrogatepass") if isinstance(document, str) else document
    return codec.decode(body).tree if body else None


class ParseJson:
    """`parseJson(text)`: the tree, as the `read` step makes it."""

    argument_types = ("string|bytes",)

    def __call__(self, document: Any) -> Any:
        return _read(_json_codec(), document, "parseJson")


class ToJson:
    """`toJson(x)`: the text that the `write` step makes of a value."""

    argument_types = ("dyn",)
    result_type = "string"

    def __call__(self, value: Any) -> str:
        refuse_misread_numbers(value, "toJson(x): x")
        return encode_limited(_json_codec(), value).decode()


class ParseXml:
    """`parseXml(text)`: the tree, as the `read` step makes it. A second argument is its option `arrays`."""

    argument_types = ("string|bytes", "list")
    min_arguments = 1

    def __call__(self, document: Any, arrays: Any = ()) -> Any:
        if not isinstance(arrays, (list, tuple)) or not all(isinstance(path, str) for path in arrays):
            raise MessageError('parseXml() takes a list of paths, such as ["Order.Line"]', code="M254")
        encoding = Encoding("utf-8") if isinstance(document, str) else None  # a text is decoded, whatever it declares
        return _read(_xml_codec(encoding, tuple(arrays)), document, "parseXml")


class ToXml:
    """`toXml({"Order": x})`: the text that the `write` step makes of a tree, without a declaration."""

    argument_types = ("map",)
    result_type = "string"

    def __call__(self, tree: Any) -> str:
        refuse_misread_numbers(tree, "toXml(x): x")
        return encode_limited(_xml_codec(), tree).decode().removesuffix("\n")


@hook
def esb_functions() -> Mapping[str, Callable[..., Any]]:
    return {"parseJson": ParseJson(), "toJson": ToJson(), "parseXml": ParseXml(), "toXml": ToXml()}
