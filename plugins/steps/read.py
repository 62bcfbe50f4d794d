"""The step `read`: decodes bytes into a tree."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from datetime import date
from decimal import Decimal
from functools import partial
from typing import Any, Final, Literal

from esb_plugins.formats.marked_text import has_other_mark
from esb_plugins.formats.scalars import spell_scalar
from esb_plugins.steps.idle_format_options import idle_option_warnings
from msgspec import Struct
from msgspec.structs import replace

from esb import (
    Codec,
    CodecMembers,
    Component,
    ContentType,
    Context,
    Decoded,
    Encoding,
    FieldType,
    HeaderRule,
    Message,
    MessageError,
    OptionError,
    StepEffect,
    TimeText,
    TreePath,
    TreeRules,
    TreeTypes,
    advise_reading,
    decimal_mark_of,
    hook,
    time_of,
    tree_from,
    typed_value,
    with_charset,
)

_WITH_NUMBERS: Final = ("yaml", "msgpack", "avro")
"""Beside the formats with `TreeRules.typed`, these write a number otherwise than a text."""
_MARK_STARTS: Final = (b"\xef\xbb", b"\xff\xfe", b"\xfe\xff", b"\0\0")
"""The beginnings of byte order marks. This test spares most bodies a call."""
_NARROWING: Final = ("hl7", "astm")
"""These read UTF-16 as UTF-8, and would otherwise send the bytes of an unchanged message."""
_ALWAYS: Final = "[*]"
_MAX_INT64: Final = 2**63 - 1


class ReadOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `read`.

    `codec_options` are the step's other keys: the options of the codec. A codec that has the option `types` gets it,
    because it can name the line of a wrong value. The same holds for the paths of `arrays`.
    """

    format: str
    shape: str | None = None
    types: dict[str, FieldType] = {}
    codec_options: dict[str, Any] = {}
    arrays: list[str] | Literal["shape"] | None = None


class Read:
    """Decodes the body. `codec` and `format` are public: a split uses them to read a large body part by part.

    `follows_charset`: the charset in the media type of a message counts, because the step names no encoding.
    """

    def __init__(
        self, format: str, codec: Codec, *, encoding: str | None = None, types: TreeTypes | None = None
    ) -> None:
        self.tree_types = types
        self.format = format
        self.codec = codec
        media = ContentType.parse(codec.media_type)
        self.follows_charset = encoding is None and (bool(media.format) or "json" in media.name or format == "text")
        is_named = with_charset(codec.media_type, encoding) == codec.media_type  # binary formats have no charset
        self._encoding = encoding if is_named else None

    def _media_type_of(self, body: bytes, media_type: str) -> str:
        """Returns the media type of a body with the charset that the step names, or that a byte order mark shows."""
        encoding = HeaderRule.find_encoding(body) if self.follows_charset else self._encoding
        if self._encoding and body[:2] in _MARK_STARTS:
            encoding = HeaderRule.find_encoding(body, self._encoding)
        return with_charset(media_type or self.codec.media_type, encoding)

    def _is_converted(self, body: bytes) -> bool:
        """Whether a byte order mark overrules the codec's encoding, so that the body must be written anew.

        XML declares its own encoding, and a CSV tree lacks the lines that were skipped.
        """
        declared = "utf-8" if self.format in _NARROWING else getattr(self.codec, "encoding", "")
        return bool(declared) and self.format not in ("csv", "xml") and has_other_mark(body, declared)

    def apply(self, message: Message) -> Sequence[Message]:
        body = message.body
        if type(body) is not bytes:
            raise MessageError(
                f"read {self.format}: the body has already been read (read as {message.format or 'made by a map'}). "
                "Put a write before this read, or leave it out",
                code="M281",
                place="body",
            )
        media = message.media_type
        text = body
        if self.follows_charset and ";" in media:
            declared = ContentType.parse(media)
            declared.check_charset([body])
            text = declared.to_utf_8(body)
            # Later steps parse the bytes of an unchanged document again. A CSV tree lacks the lines that were skipped.
            if self.format != "csv" and text != body:
                body = text
                media = declared.without_charset + "; charset=utf-8"
        is_converted = body[:2] in _MARK_STARTS and self._is_converted(body)
        decoded = Decoded(None) if not text and message.is_tombstone else self.codec.decode(text)
        if "times" in message.source and body is message.raw and type(decoded.tree) is dict:
            decoded = replace(decoded, tree=_with_times(decoded.tree, message.source["times"]))
        if self.tree_types is not None:
            decoded = self.tree_types.give(decoded)
        return (
            replace(
                message,
                body=tree_from(self.codec, decoded.tree),
                tree=None,
                head=0,
                joining="",
                picked=frozenset(),
                format=self.format,
                codec=self.codec,
                memory=decoded.memory,
                origin=decoded,
                types=self.tree_types,
                plain=decoded.plain,
                source={**message.source, **decoded.about} if decoded.about else message.source,
                media_type=self.codec.media_type if is_converted else self._media_type_of(body, media),
                changed=is_converted or (body is not message.raw and body != message.raw),
            ),
        )


def _with_times(row: dict[str, Any], names: Sequence[str]) -> dict[str, Any]:
    """Returns the row with the columns in `names` marked as days or times, as their source has declared them."""
    texts = {name: TimeText(row[name]) for name in names if type(row.get(name)) is str}
    return row | {name: text for name, text in texts.items() if isinstance(time_of(text), date)}  # not "infinity"


def convert_value(mark_of_codec: str, value: Any, kind: FieldType, dates: Sequence[str]) -> Any:
    """Converts a value to the declared type `kind`, for a format that has no options for its spellings. Raises
    ValueError.
    """
    if not isinstance(value, (str, int, float, Decimal, date)):
        raise ValueError(f"is no {kind}")
    text = value if isinstance(value, str) else spell_scalar(value)
    mark: Any = (decimal_mark_of(value) or mark_of_codec) if isinstance(value, str) else ""
    try:
        typed = typed_value(text, kind, "" if mark == "?" else mark, ";" if mark else ",", dates=dates)
    except ValueError:
        raise ValueError(f'"{text[:40]}" is no {kind}{advise_reading(text, kind)}') from None
    return Decimal(typed) if type(typed) is int and abs(typed) > _MAX_INT64 else typed


def _path_in_tree(path: str, rules: TreeRules, key: str = "types") -> str:
    """Translates a path of `types` or `arrays` into the keys of the tree. Raises OptionError for a path that no tree
    can have.
    """
    if rules.put is not None and path[:3].isupper() and not rules.numbered:
        hint = "convert the value where it is used, with ediNumber or plainDate"
        raise OptionError(key, f'"{path}": the values in segments have no names in the tree', hint)
    if rules.resolve is None:
        return path
    resolved, fault = rules.resolved(TreePath.field(f"body.{path.removesuffix(_ALWAYS)}", key))
    if fault:
        raise OptionError(key, fault)
    return ".".join(resolved.keys) + _ALWAYS * path.endswith(_ALWAYS)


def _tree_types(options: ReadOptions, codec: Codec, context: Context) -> TreeTypes | None:
    """Returns the types and lists that `shape`, `types` and `arrays` declare, or None without them.

    Raises OptionError.
    """
    received = context.schemas.get("")
    if options.arrays == "shape" and options.shape is None and received is None:
        raise OptionError("arrays", '"shape" needs the shape of the body', 'add shape = "NAME@VERSION"')
    if "" in (options.arrays or ()) and options.arrays != "shape":
        raise OptionError("arrays", "in this format a path must name a field", 'remove ""')
    if options.shape is None and received is None and not options.types and not options.arrays:
        return None
    if options.codec_options.get("mode") == "jsonml":
        raise OptionError("shape", "a shape has no effect with jsonml", "remove shape")
    try:
        contract = None if options.shape is None else context.contract(options.shape)
    except OptionError as error:
        problem = error.problems[0]
        raise OptionError("shape", problem.message, problem.hint, code=problem.code) from error
    if contract is not None and not contract.shape.known:
        raise OptionError("shape", f'"{options.shape}" describes no fields', "name a schema or a field list")
    rules = TreeRules.of(options.format)
    members = CodecMembers.of(codec)
    of_codec = options.codec_options.get("types")
    types = {_path_in_tree(path, rules): kind for path, kind in options.types.items()}
    return TreeTypes.of_read(
        options.format,
        members.typed_value or partial(convert_value, members.decimal_mark),
        {**dict.fromkeys(of_codec if isinstance(of_codec, Mapping) else ()), **types},
        contract or received,
        has_numbers=rules.typed or options.format in _WITH_NUMBERS,
        arrays="shape"
        if options.arrays == "shape"
        else [_path_in_tree(path, rules, "arrays") for path in options.arrays or ()],
        namespaces=_namespaces(options, context),
        single_fields=context.single_fields,
        text_fields=context.text_fields,
    )


def _namespaces(options: ReadOptions, context: Context) -> Mapping[str, str]:
    """The namespaces by their prefixes, if the names of the tree have prefixes."""
    given = options.codec_options
    return {**context.namespaces(), **given.get("namespaces", {})} if given.get("prefixes") else {}


def _open(options: ReadOptions, context: Context) -> AbstractAsyncContextManager[Read]:
    codec = context.codec(options.format, options.codec_options)
    if (check_reading := CodecMembers.of(codec).check_reading) is not None:
        check_reading()
    if (with_columns := CodecMembers.of(codec).with_columns) is not None:
        codec = with_columns(context.named_columns)
    types = _tree_types(options, codec, context)
    if types is not None:
        with_texts = CodecMembers.of(codec).with_texts
        if with_texts is not None:
            codec = with_texts(types.is_text_at)
    encoding = Encoding.parse(options.codec_options["encoding"]) if "encoding" in options.codec_options else None
    return nullcontext(Read(options.format, codec, encoding=encoding, types=types))


def _warnings(options: ReadOptions) -> Iterable[OptionError]:
    return idle_option_warnings(options.format, {"shape": options.shape, **options.codec_options}, is_read=True)


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="read",
            about="Reads the body in a format, so expressions can use its fields. Other keys are its options.",
            options=ReadOptions,
            main="format",
            open=_open,
            trusted=True,
            traits=lambda options: ["pure"],
            warnings=_warnings,
            path_options={"types": "fields", "arrays": "lists"},
            body_fields=lambda options: options.types,
            effect=lambda options: StepEffect(body="read", shape=options.shape),
            example='do = [{ read = "csv", delimiter = ";", bad = "quarantine" }]',
        )
    ]
