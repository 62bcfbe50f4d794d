"""Runs the steps of a route over one document without a bus."""

from collections.abc import Mapping
from functools import cache
from typing import Any
from zoneinfo import ZoneInfo

from esb_plugins.formats.hl7 import Hl7Codec, Options
from esb_plugins.steps.remove import Remove
from esb_plugins.steps.set import Set
from support.open_codecs import json_codec, xml_codec

from esb import Headers, Message, TreePath
from esb.engine.routing.scoped_programs import ScopedProgram
from esb.expressions import Environment
from esb.message.message import MessageScope
from esb.plugin.registry import load_plugins

MSH = "MSH|^~\\&|A|B|C|D|20260301||ADT^A01|1|P|2.5.1"


@cache
def environment() -> Environment:
    """The expressions with the functions of the shipped plugins."""
    return Environment(load_plugins().functions)


def message_of(text: str) -> Message:
    """The message after the read of HL7, XML or JSON."""
    environment()  # declares the rules of the formats
    format = "xml" if text[0] == "<" else "json" if text[0] in "[{" else "hl7"
    codec: Any = {"xml": xml_codec, "json": json_codec, "hl7": lambda: Hl7Codec(Options())}[format]()
    decoded = codec.decode(text.encode())
    return Message(
        uid="m", route="r", accepted_at=0, body=decoded.tree, raw=text.encode(), headers=Headers(), format=format,
        codec=codec, memory=decoded.memory,
    )  # fmt: skip


def hl7(*segments: str) -> str:
    """A message with these segments behind its MSH."""
    return "".join(f"{segment}\r" for segment in (MSH, *segments))


class _Scopes:
    respells_numbers = False

    def scope(self, message: Message) -> MessageScope:
        return MessageScope(message, {}, ZoneInfo("UTC"))


def scope_of(text: str) -> MessageScope:
    """The variables of a document."""
    return _Scopes().scope(message_of(text))


def value_of(expression: str, text: str) -> Any:
    """The value of an expression over a document."""
    return environment().compile(expression).evaluate(scope_of(text))


def _path(text: str) -> TreePath:
    return TreePath.parse(text, ("body",), choices=True)


def set_step(fields: Mapping[str, str]) -> Set:
    """The step `set`."""
    scopes: Any = _Scopes()
    return Set([(_path(path), ScopedProgram(environment().compile(text), scopes)) for path, text in fields.items()])


def remove_step(*paths: str) -> Remove:
    """The step `remove`."""
    return Remove([_path(path) for path in paths])


def after(step: Set | Remove, text: str) -> str:
    """The document as it is written after the step."""
    (message,) = step.apply(message_of(text))
    return message.written().decode().removeprefix('<?xml version="1.0" encoding="UTF-8"?>').strip("\n")
