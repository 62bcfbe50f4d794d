"""`esb eval` and `esb convert`: evaluate expressions and convert files, without a bus."""

import json
import os
import re
import sys
import tomllib
import typing
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Final

import click
import msgspec
from msgspec import structs

from esb.cli.config_files import load_config, load_config_plugins
from esb.cli.options import config_option, headers_option, parse_headers
from esb.cli.output import CommandError
from esb.cli.terminal import print_document, print_json, print_line, print_text
from esb.clock import SystemClock
from esb.config.file_paths import find_config
from esb.config.locations import read_time_zone
from esb.config.model import Config
from esb.config.specs.bus import BusSettings
from esb.config.specs.routes import Defaults
from esb.engine.routing.component_services import BusServices
from esb.errors import ConfigError, EncodeError, EsbError, with_hint
from esb.expressions import ExpressionFinding, ExpressionProblems
from esb.expressions.library.conversions import to_string
from esb.expressions.values import Optional
from esb.message.bodies.content_type import ContentType
from esb.message.message import Headers, Message
from esb.message.values.written_values import refuse_misread_numbers, tree_for
from esb.plugin.codecs import Codec
from esb.plugin.component import Component
from esb.plugin.members import CodecMembers
from esb.plugin.registry import load_plugins


def _create_services(file: Path | None) -> BusServices:
    """Creates the services that codecs and expressions need, from the named configuration.

    Without a file it uses the defaults, with the plugins and the time zone of the configuration that other commands
    would find.
    """
    if file is not None:
        config, registry = load_config(file)
        return BusServices(config, registry, SystemClock())
    zone = None
    try:
        found = find_config(None, os.environ)
        zone = read_time_zone(found)
        registry = load_config_plugins(found)
    except ConfigError:
        registry = load_plugins()
    bus = BusSettings(time_zone=zone)
    config = Config(file=Path("routes.toml").absolute(), hash="", bus=bus, defaults=Defaults())
    return BusServices(config, registry, SystemClock())


_ESCAPES: Final = re.compile(r"(\\([tnrf]|x[0-9A-Fa-f]{2}|u[0-9A-Fa-f]{4}))+")
"""A text of escapes only, such as `\\t`: a shell removes the quotes around it. `C:\\temp` stays as it is."""


def _parse_options(given: tuple[str, ...], component: Component[Any] | None) -> dict[str, Any]:
    """Options from `NAME=VALUE` texts, as in a configuration: TOML or JSON. Texts need no quotes, and neither does a
    list of texts: `columns=no,name`."""
    kinds = {} if component is None else {item.encode_name: item.type for item in structs.fields(component.options)}
    options: dict[str, Any] = {}
    for item in given:
        name, mark, text = item.partition("=")
        name = name.strip()
        if not mark:
            raise click.UsageError("an option needs the form NAME=VALUE")
        value = _parse_value(text)
        kind = kinds.get(name)
        if isinstance(value, str) and typing.get_origin(kind) in (tuple, list):
            value = [part.strip() for part in value.split(",")]
        if isinstance(value, str) and typing.get_origin(kind) in (dict, Mapping):
            raise click.UsageError(f"option {name} has names and values. Write '{name}={{ NAME = \"VALUE\" }}'")
        options[name] = value
    return options


def _parse_value(text: str) -> Any:
    """A value as JSON or TOML; any other text as it is."""
    if _ESCAPES.fullmatch(text):
        return json.loads('"' + text.replace(r"\x", r"\u00") + '"')
    with suppress(ValueError):
        return json.loads(text)
    if text.lstrip().startswith(("{", "[", "'")):
        with suppress(ValueError):
            return tomllib.loads(f"value = {text}")["value"]
    return text


def _create_codec(services: BusServices, name: str, options: tuple[str, ...], *, is_read: bool = True) -> Codec:
    component = services.registry.get("codec", name)
    given = _parse_options(options, component)
    if component is not None:
        for key in sorted(given.keys() & (component.writing if is_read else component.reading)):
            print_line(f"W309 {key} is for {'writing' if is_read else 'reading'} and has no effect here", err=True)
    try:
        return services.codec(name, given)
    except EsbError as error:
        raise CommandError(str(error), 2) from error


@click.command("eval", epilog="Example: esb eval 'body.Order.Total' --input order.xml --format xml")
@click.argument("expression")
@click.option("--input", "body", type=click.File("rb"), help="The message's body (- for standard input).")
@click.option("--format", "form", help="A format, as in read. Default: the ending of the file name, else json.")
@click.option("--opt", "options", multiple=True, help="An option of the format, as NAME=VALUE.")
@headers_option
@config_option
@click.option("--json", "_", is_flag=True, help="Print JSON; this is always the case.")
@click.option(
    "--trace", is_flag=True, help="Show the value of every part of the expression, and which part decided the result."
)
def evaluate(
    expression: str,
    body: Any,
    form: str | None,
    options: tuple[str, ...],
    headers: tuple[str, ...],
    file: Path | None,
    _: bool,
    trace: bool,
) -> None:
    """Evaluate an expression and print the result as JSON. The plugins, the format and the time zone of the
    configuration are used, and with -f also its variables and namespaces. Exits with 2 when the expression is invalid,
    and with 1 when it fails on this message."""
    services = _create_services(file)
    data = b"" if body is None else body.read()
    ending = Path(str(getattr(body, "name", ""))).suffix.lower().removeprefix(".")
    form = form or (ending if ending in services.registry.names("codec") else "json")
    if body is not None and not data and re.search(r"\bbody\s*[.\[]", expression):
        raise CommandError("the input is empty, so the body has no fields", 1)
    try:
        program = services.environment.compile(expression)
        scope = services.scope(_build_message(services, data, form, options, headers))
        if trace:
            print_document(
                to_json(msgspec.to_builtins(program.trace(scope), builtin_types=_NATIVE_TYPES, enc_hook=str))
            )
        else:
            print_document(to_json(program.evaluate(scope)))
    except ExpressionProblems as problems:
        raise CommandError(
            "\n".join(_format_finding(expression, finding) for finding in problems.findings), 2
        ) from problems
    except EsbError as error:
        raise CommandError(error.format_for_terminal(), 1) from error


_NATIVE_TYPES = (bytes, datetime, timedelta)


def _format_finding(text: str, finding: ExpressionFinding) -> str:
    return f"{text}\n{' ' * finding.offset}^ {finding.code} {with_hint(finding.message, finding.hint)}"


def _build_message(
    services: BusServices, data: bytes, form: str, options: tuple[str, ...], headers: tuple[str, ...]
) -> Message:
    now = services.clock.now()
    message_headers = Headers(parse_headers(headers))
    message = Message(uid="", route="", accepted_at=now, body=data, raw=data, headers=message_headers)
    if not data:
        return message
    decoded = _create_codec(services, form, options).decode(data)
    return message.with_(body=decoded.tree, source=dict(decoded.about), format=form)


def to_json(value: Any) -> str:
    """A result as JSON. Decimals keep their digits, times are RFC 3339, bytes are decoded as text where possible."""
    if isinstance(value, Optional):
        return to_json(value.value) if value.has_value else "null"
    if isinstance(value, Decimal):
        return f"{value:f}"
    if isinstance(value, dict):
        return "{" + ", ".join(f"{json.dumps(str(key))}: {to_json(item)}" for key, item in value.items()) + "}"
    if isinstance(value, (list, tuple)):
        return "[" + ", ".join(to_json(item) for item in value) + "]"
    if isinstance(value, (date, timedelta)):
        return json.dumps(to_string(value))
    if isinstance(value, bytes):
        return json.dumps(value.decode("utf-8", "backslashreplace"), ensure_ascii=False)
    if value is None or isinstance(value, (bool, int, float, str)):
        return json.dumps(value, ensure_ascii=False)
    return json.dumps(str(value))


_WRONG_SHAPE: Final = ("M220", "M223", "M227")
"""Error codes for a tree of the wrong shape, as opposed to a wrong value in it."""

_ROW_FORMATS: Final = (
    "text/csv",
    "text/plain",
    "application/avro",
    "application/octet-stream",
    "application/vnd.openxmlformats",
)
"""Media types of formats whose trees are `{"rows": [...]}`."""


def convert_document(body: bytes, source: Codec, target: Codec) -> bytes:
    """Converts a document between two formats. Raises DecodeError or EncodeError.

    Trees of different formats differ in shape: formats with rows (CSV, fixed width, copybooks, Avro files) have
    `{"rows": [...]}`, XML has one root, JSON may be anything. The first shape that the target accepts is written, and
    no value is lost: JSON gets rows as a list; XML gets `row` elements under the target's `root`, else under `rows`,
    and any other tree without a root under `document`; a format with rows gets the only list of objects in the tree.
    Within one format the original is kept where possible."""
    decoded = source.decode(body)
    if CodecMembers.of(target).decimal_mark in ("", "."):
        refuse_misread_numbers(decoded.tree)
    if ContentType.parse(source.media_type).name == ContentType.parse(target.media_type).name:
        return target.encode(tree_for(target, decoded.tree), decoded.memory)
    if name := getattr(decoded.memory, "interleaved", ""):
        hint = "To keep the order, add --from-opt mode=jsonml. To accept the loss, add --from-opt lossy=order"
        print_line(f'"{name:.80}" is between other elements, and that order is lost. {hint}', err=True)
    shapes = list(_candidate_trees(tree_for(target, decoded.tree), source.media_type, target.media_type))
    for tree in shapes[:-1]:
        try:
            return target.encode(tree)
        except EncodeError as error:
            if error.code not in _WRONG_SHAPE:
                raise
    return target.encode(shapes[-1])


def _candidate_trees(tree: Any, source: str, target: str) -> Iterator[Any]:
    """The shapes of the tree that the target may accept, the most likely first."""
    has_rows = source.startswith(_ROW_FORMATS) and isinstance(tree, dict) and list(tree) == ["rows"]
    rows = tree["rows"] if has_rows else None
    if target.startswith(_ROW_FORMATS):
        yield tree
        yield _unwrap(tree)
    elif target == "application/xml" and rows is not None:
        yield {"row": rows}
        yield {"rows": {"row": rows}}
    elif target == "application/xml":
        yield tree
        yield {"document": {"item": tree} if isinstance(tree, list) else tree}
    else:
        yield tree if rows is None else rows


def _unwrap(tree: Any) -> Any:
    """Removes outer objects that have a single key."""
    while isinstance(tree, dict) and len(tree) == 1:
        tree = next(iter(tree.values()))
    return tree


@click.command(epilog="Example: esb convert --from csv --to json --from-opt delimiter=';' rows.csv")
@click.option(
    "--from", "source", required=True, help="The format of the input: json, xml, csv or the format of a plugin."
)
@click.option("--to", "target", required=True, help="The format of the output, as for --from.")
@click.option(
    "--from-opt",
    "from_options",
    multiple=True,
    help="An option of the read step, as NAME=VALUE: delimiter=';', columns=no,name or types='{ no = \"int\" }'.",
)
@click.option("--to-opt", "to_options", multiple=True, help="An option of the write step, as NAME=VALUE.")
@config_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON: the format and the converted text.")
@click.argument("body", type=click.File("rb"))
def convert(
    source: str,
    target: str,
    from_options: tuple[str, ...],
    to_options: tuple[str, ...],
    file: Path | None,
    as_json: bool,
    body: Any,
) -> None:
    """Convert a file (- for standard input) to another format. Exits with 1 when its data is invalid."""
    services = _create_services(file)
    decoder = _create_codec(services, source, from_options)
    encoder = _create_codec(services, target, to_options, is_read=False)
    try:
        converted = convert_document(body.read(), decoder, encoder)
    except EsbError as error:
        raise CommandError(error.format_for_terminal(), 1) from error
    if as_json:
        text: str = converted.decode("utf-8", "backslashreplace")
        print_json({"format": target, "text": text})
    elif sys.stdout.isatty():
        print_text(converted.decode("utf-8", "backslashreplace").removesuffix("\n").removesuffix("\r"))
    else:
        sys.stdout.buffer.write(converted)
