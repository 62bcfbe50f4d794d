"""The step `template`: makes a text or a whole message from a template. `formats.py` escapes the values."""

import codecs
import re
from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from pathlib import PurePosixPath
from typing import Any, Final, Literal

from esb_plugins.steps.template.formats import Hl7, Json, Markup, PlainText
from msgspec import Struct

from esb import (
    Component,
    Context,
    DecodeError,
    EncodeError,
    Encoding,
    Message,
    OptionError,
    Reach,
    StepEffect,
    TextFormat,
    TreePath,
    hook,
    with_charset,
)

_FOLDER: Final = "maps"
_DECLARED_ENCODING: Final = re.compile(r"""<\?xml[^>]*\bencoding\s*=\s*["']([\w.-]+)""")


class TemplateOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the step `template`.

    `format` decides how values are escaped. The template is `text`, or the content of `file`. The result is the new
    body in `encoding`, or a text at the path `into`.
    """

    format: Literal["text", "html", "xml", "json", "hl7"]
    text: str | None = None
    file: str | None = None
    into: str | None = None
    encoding: Encoding = Encoding("utf-8")


class FillTemplate:
    """Fills the template. A body in XML, JSON or HL7 is read once, so that a broken one is never sent."""

    def __init__(self, options: TemplateOptions, template: Any, context: Context) -> None:
        self._options = options
        self._template = template
        self._into = None if options.into is None else TreePath.field(options.into, "into")
        self.programs = template.programs
        self.config_warnings = template.warnings
        self.add_reads = template.add_reads
        is_text = options.format in ("text", "html")
        self._codec = context.codec("text", {"encoding": str(options.encoding)})
        self._reader = None if is_text else context.codec(options.format, _reading(options))
        self._media_type = with_charset((self._reader or self._codec).media_type, options.encoding)
        if options.format == "html":
            self._media_type = self._media_type.replace("text/plain", "text/html")

    def apply(self, message: Message) -> Sequence[Message]:
        text = self._template.fill(message)
        if self._options.format == "hl7":
            text = "".join(f"{line.lstrip()}\r" for line in text.split("\r") if line.strip())
        elif self._options.format == "xml":
            text = text.lstrip()
        if self._into is not None:
            return (message.with_fields([(self._into, text)], "template"),)
        data = self._codec.encode(text, None)
        try:
            if self._reader is not None:
                self._reader.decode(data)
        except DecodeError as error:
            raise EncodeError(f"the template makes no valid {self._options.format}: {error}", code="M821") from error
        return (message.with_(body=data, changed=True, media_type=self._media_type),)


def _reading(options: TemplateOptions) -> dict[str, str]:
    """Returns the options of the codec that reads the filled template to check it."""
    return {"encoding": str(options.encoding)} if options.format == "hl7" and options.encoding != "utf-8" else {}


def _check(options: TemplateOptions) -> None:
    if (options.text is None) == (options.file is None):
        raise OptionError("format", "template needs either text or file", 'write file = "maps/letter.txt"', code="E822")
    parts = PurePosixPath(options.file or _FOLDER).parts
    if _FOLDER not in parts or ".." in parts[parts.index(_FOLDER) :]:
        hint = "move it there, so that it is stored with each version of the configuration"
        raise OptionError("file", f"the file is not in the folder {_FOLDER}", hint, code="E822")
    if options.format == "json" and options.encoding != "utf-8":
        raise OptionError("encoding", "JSON is always UTF-8", "leave it out", code="E822")


def _warnings(options: TemplateOptions) -> Iterable[OptionError]:
    if options.into is not None and options.encoding != "utf-8" and options.format != "hl7":
        yield OptionError("encoding", "encoding has no effect on a text in a field", "put it at the write", code="W309")


def _read(options: TemplateOptions, context: Context) -> str:
    if options.file is None:
        return options.text or ""
    try:
        text = context.resource(options.file).read_bytes().decode("utf-8-sig")
    except UnicodeDecodeError:
        raise OptionError("", f"{options.file} is not UTF-8", "save it as UTF-8", code="E822") from None
    if not text:
        raise OptionError("", f"{options.file} is empty", "write the template into it", code="E822")
    return text


def _format(options: TemplateOptions, text: str, context: Context) -> TextFormat:
    match options.format:
        case "text":
            return PlainText()
        case "json":
            return Json(context.codec("json"))
        case "hl7":
            try:
                return Hl7(text, options.encoding)
            except ValueError as error:
                raise OptionError("", str(error), code="E822") from None
    if options.format == "xml" and options.into is None:
        _check_declaration(text, options.encoding)
    return Markup(is_html=options.format == "html")


def _check_declaration(text: str, encoding: str) -> None:
    declared = found[1] if (found := _DECLARED_ENCODING.match(text.lstrip())) else "utf-8"
    with suppress(LookupError):
        if codecs.lookup(declared).name == encoding:
            return
    hint = "write the same in the XML declaration and in the option encoding"
    raise OptionError("", f"the template declares {declared}, but is written as {encoding}", hint, code="E822")


def _open(options: TemplateOptions, context: Context) -> AbstractAsyncContextManager[FillTemplate]:
    text = ""
    try:
        text = _read(options, context)
        template = context.text_template(text, _format(options, text, context))
    except OptionError as error:
        problem = error.problems[0]
        option = "text" if options.file is None else "file"
        offset = error.offset
        message = problem.message
        if options.file is not None and offset is not None:
            line = text.count("\n", 0, offset) + 1
            message, offset = f"{options.file}, line {line}: {message}", None
        raise OptionError(option, message, problem.hint, code=problem.code, offset=offset) from None
    return nullcontext(FillTemplate(options, template, context))


def _effect(options: TemplateOptions) -> StepEffect:
    return StepEffect() if options.into is None else StepEffect(body="same", sets=(options.into,))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="template",
            about="Makes a text, or a message in HTML, XML, JSON or HL7, from a template. Values are escaped.",
            options=TemplateOptions,
            main="format",
            own_braces=("text",),
            reach=lambda options: Reach(reads=[options.file or None]),
            open=_open,
            trusted=True,
            traits=lambda options: ["pure"],
            check=_check,
            warnings=_warnings,
            effect=_effect,
            example='do = [{ read = "json" }, { template = "text", text = "Dear {body.name}, thank you." }]',
        )
    ]
