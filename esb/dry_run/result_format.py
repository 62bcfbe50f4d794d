"""Finds the format of the body that a target gets, so that it can be read again and compared."""

from codecs import BOM_UTF8
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from esb.config.model import Config
from esb.config.specs.components import StepSpec
from esb.config.ways import ways_of
from esb.errors import EsbError
from esb.message.bodies.comparison import DocumentFormat, read_document
from esb.message.bodies.content_type import ContentType, is_json
from esb.plugin.codecs import Codec

OpenCodec = Callable[[str, Mapping[str, Any]], Codec]


def find_result_format(
    config: Config, open_codec: OpenCodec, route: str, target: str, body: bytes, media: str = ""
) -> DocumentFormat:
    """The format of a body for a target: that of the step which wrote or read it, else that of its media type or its
    first character, else plain text. `open_codec` is `BusServices.codec`. The target of a reply is ""."""
    declared = ContentType.parse(media)
    for name, options in _list_candidates(config, route, target, body, declared):
        with suppress(EsbError):
            codec = open_codec(name, options)
            encoding = options.get("encoding") or declared.encoding or "utf-8"
            format = DocumentFormat(name, codec.decode, encoding, is_json=is_json(codec.media_type))
            read_document(body, format)
            return format
    return DocumentFormat(encoding=declared.encoding or "utf-8")


def _list_candidates(
    config: Config, route: str, target: str, body: bytes, declared: ContentType
) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """The names and options of the codecs that may read the body, the most likely first."""
    batch = config.targets[target].batch if target in config.targets else None
    if batch is None:
        steps = sorted(_list_last_codecs(config, route, target), key=lambda step: not _fits(step, declared))
        yield from ((step.main_value, step.options.codec_options) for step in steps)
    elif batch.envelope is None:
        yield ("json", {"many": True}) if batch.form in ("ndjson", "bulk") else (batch.form, {})
    if declared.format:
        yield declared.format, {}
    if (first := body.removeprefix(BOM_UTF8).lstrip()[:1]) in (b"<", b"{", b"["):
        yield "xml" if first == b"<" else "json", {}


def _list_last_codecs(config: Config, route: str, target: str) -> Iterator[StepSpec]:
    """Yields the read or write step that determines the format of the body which a target gets, for each path to that
    target. Other routes than `route` come last: the message may have been handed on.
    """
    for spec in sorted(config.routes.values(), key=lambda spec: spec.name != route):
        for way in ways_of(spec, config.targets):
            if way.to.target != target:
                continue
            changing = [step for step in way.steps if step.effect.body not in ("same", "changed", "parts")]
            yield from (step for step in changing[-1:] if step.effect.has_codec)


def _fits(step: StepSpec, declared: ContentType) -> bool:
    """Whether the media type names the format of the step."""
    return bool(step.main_value in declared.name)
