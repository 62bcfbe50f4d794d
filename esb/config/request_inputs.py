"""Finds the headers and the fields of `source` that can choose the response to a step's request."""

import re
from collections.abc import Iterable, Iterator, Mapping
from fnmatch import fnmatchcase
from functools import cached_property
from typing import Any, Final

from msgspec import Struct

from esb.config.lint.fields.variables import route_readings
from esb.config.model import Config
from esb.config.passed_logins import called_routes, called_targets, listed_headers
from esb.config.specs.components import StepSpec
from esb.config.specs.targets import TargetSpec
from esb.groups import group_pairs
from esb.message.delivery_marks import source_fields
from esb.message.message import REQUEST_HEADER
from esb.message.passed_headers import PROPERTY_PREFIX
from esb.plugin.declarations.effects import UNKNOWN_EFFECT

_ANY: Final = "*"
_READ: Final = re.compile(r"""(?<![\w.])(header|source)\b(?:\.\??(\w+)\b(?!\s*\()|\[\??["']([^"']*)["']\])?""")
_TRACKING_HEADER: Final = re.compile(
    r"(?:esb|x-b3|x-datadog|amz-sdk)-.*|b3|cf-ray|content-length|date|idempotency-key|traceparent|tracestate"
    r"|x-request-start|sentry-trace|x-cloud-trace-context|.*\b(?:(?:request|correlation|message|span|trace)-?id|nonce)"
)
"""Headers that only tell one message from the next. Any other may choose a response, also a day or a country."""
_POSITIONS: Final = frozenset({"offset", "line", "row", "message_id", "correlation_id", "timestamp"})
"""The same among the fields of `source`."""


class RequestInputs(Struct, frozen=True):
    """The parts of a message besides its body on which the response of a called target or route may depend.

    The `headers` and source `fields` that a callee reads by name, and `patterns` for the headers that it gets.
    """

    patterns: frozenset[str]
    headers: frozenset[str]
    fields: frozenset[str]

    def select(self, headers: Mapping[str, str], source: Mapping[str, Any]) -> list[tuple[str, Any]]:
        """Returns the name and the value of each header and source field of a request that can affect its response."""
        found: list[tuple[str, Any]] = []
        if self.patterns or self.headers:
            found += sorted(item for item in headers.items() if self._has_header(item[0].lower()))
        if self.fields:
            found += sorted((f"source {name}", source[name]) for name in source_fields(source) if self._has_field(name))
        return found

    def _has_header(self, name: str) -> bool:
        if name in self.headers:
            return True
        sent = name.removeprefix(PROPERTY_PREFIX).partition("#")[0]  # a repeated header has a number
        return any(fnmatchcase(sent, pattern) for pattern in self.patterns) and not _TRACKING_HEADER.fullmatch(sent)

    def _has_field(self, name: str) -> bool:
        return name in self.fields or (_ANY in self.fields and name not in _POSITIONS)


class InputFinder:
    """Finds the headers and source fields on which the response of a called target or route may depend, for one
    configuration.
    """

    def __init__(self, config: Config) -> None:
        self._config = config

    def find(self, callee: str) -> RequestInputs:
        """Returns the headers and source fields that a called target or route reads or receives. The placeholders of a
        target are not among them, because their values are part of the request.
        """
        targets = called_targets(self._config, [callee])
        routes = called_routes(self._config, [callee])
        reads = {read for route in routes for read in _list_reads(self._readers.get(route.name, ()))}
        headers = {name.lower() for variable, name in reads if variable == "header"}
        if any("passes requests" in target.traits for target in targets):
            headers |= {_ANY, REQUEST_HEADER}
        patterns = {pattern for target in targets for pattern in _list_patterns(target)}
        return RequestInputs(
            patterns=frozenset(patterns | (headers & {_ANY})),
            headers=frozenset(headers),
            fields=frozenset(name for variable, name in reads if variable == "source"),
        )

    @cached_property
    def _readers(self) -> Mapping[str, Iterable[str | StepSpec]]:
        """The expressions and steps that may read headers or source fields, by the name of their route."""
        return group_pairs((route.name, reader) for route, (reader, *_) in route_readings(self._config))


def _list_reads(readers: Iterable[str | StepSpec]) -> Iterator[tuple[str, str]]:
    """Yields `("header", name)` and `("source", name)` for what these expressions and steps read. Python code and a
    template in a file may read any name, which is `*`.
    """
    for reader in readers:
        if isinstance(reader, str):
            yield from ((variable, field or key or _ANY) for variable, field, key in _READ.findall(reader))
        elif reader.effect is UNKNOWN_EFFECT or not reader.component.trusted or reader.option("file"):
            yield "header", _ANY
            yield "source", _ANY


def _list_patterns(target: TargetSpec) -> Iterator[str]:
    """Yields patterns for the message's headers that a target may send. Another author's plugin may send any header. A
    message carries the blocks of its envelope in a header too.
    """
    yield from listed_headers(target)
    if not target.component.trusted:
        yield _ANY
    if target.option("pass_blocks"):
        yield "*:header"
