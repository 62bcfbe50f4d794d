"""Matches requests to routes. Literal segments take precedence over parameters. Pure functions."""

import re
from collections.abc import Iterator
from types import EllipsisType
from typing import Final
from urllib.parse import unquote_to_bytes

from msgspec import Struct

from esb import OptionError

Shape = tuple[str | EllipsisType | None, ...]
METHODS: Final = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS")
_METHODS_AND_PATH: Final = re.compile(r"(\*|[A-Z]+(?:\s*,\s*[A-Z]+)*)\s+(/\S*)")
_PARAMETER: Final = re.compile(r"\{([a-zA-Z_][a-zA-Z0-9_]*)\}")
_REST: Final = re.compile(r"/\{([a-zA-Z_][a-zA-Z0-9_]*)\.\.\.\}$")


class Pattern(Struct, frozen=True):
    """A parsed `GET,POST /orders/{plant}`. A segment is a literal text, or a tuple with the name of a parameter.
    `rest` is the name in `/old/{rest...}`: the segments are a prefix then."""

    methods: tuple[str, ...]
    segments: tuple[str | tuple[str], ...]
    rest: str = ""

    @property
    def parameters(self) -> list[str]:
        """The names of all parameters, in the order of the path."""
        return [part[0] for part in self.segments if isinstance(part, tuple)] + ([self.rest] if self.rest else [])

    @property
    def shape(self) -> Shape:
        """The segments with None for parameters, whose names do not distinguish patterns. A prefix ends with `...`."""
        shape = tuple(part if isinstance(part, str) else None for part in self.segments)
        return (*shape, ...) if self.rest else shape

    def clashes(self, other: Pattern) -> bool:
        """Whether a request could match both patterns."""
        return self.shape == other.shape and bool(set(self.methods) & set(other.methods))

    def match(self, segments: list[str]) -> dict[str, str] | None:
        """Returns the values of the parameters, or None if the path does not match."""
        values: dict[str, str] = {self.rest: "/".join(segments[len(self.segments) :])} if self.rest else {}
        for part, segment in zip(self.segments, segments, strict=not self.rest):
            if isinstance(part, str):
                if part != segment:
                    return None
            elif not segment:
                return None
            else:
                values[part[0]] = segment
        return values


def parse_pattern(text: str) -> Pattern:
    """Parses the option `http` of a source. Raises OptionError."""
    match = _METHODS_AND_PATH.fullmatch(text.strip())
    if match is None:
        raise OptionError("http", f'"{text}" is not a method and a path', 'write "POST /orders"')
    methods = METHODS if match[1] == "*" else tuple(method.strip() for method in match[1].split(","))
    for method in methods:
        if method not in METHODS:
            raise OptionError("http", f'"{method}" is not a method', f"methods are {', '.join(METHODS)}")
    if "?" in match[2] or "#" in match[2]:
        raise OptionError("http", "a path cannot contain a query", "read it in expressions as source.query.NAME")
    path, *rest = _REST.split(match[2])
    pattern = Pattern(methods, tuple(map(_parse_segment, path.split("/")[1:])), "".join(rest))
    if len(pattern.parameters) != len(set(pattern.parameters)):
        raise OptionError("http", "the path names a parameter twice")
    return pattern


def _parse_segment(part: str) -> str | tuple[str]:
    """Returns a literal segment as a text, and the name of a parameter in a tuple. Raises OptionError."""
    match = _PARAMETER.fullmatch(part)
    if match is not None:
        return (match[1],)
    if "{" in part or "}" in part:
        hint = 'a parameter is a whole segment, "/x/{id}", or the end of the path, "/x/{rest...}"'
        raise OptionError("http", f'"{part}" mixes text and a parameter', hint)
    return decode_segment(part)


def decode_segment(part: str) -> str:
    """Decodes the percent-encoding of a path segment. Raises UnicodeDecodeError when it is not UTF-8."""
    return unquote_to_bytes(part).decode() if "%" in part else part


class Router[T]:
    """Maps patterns to handlers. No operation depends on the number of routes."""

    def __init__(self) -> None:
        self._routes: dict[Shape, list[tuple[Pattern, T]]] = {}
        self._masks: dict[int, list[tuple[bool, ...]]] = {}
        """For each number of segments: which of them are parameters, in the order of precedence."""
        self._prefix_masks: list[tuple[bool, ...]] = []
        """The same for all prefixes, the longest first."""

    def add(self, pattern: Pattern, handler: T) -> None:
        """Adds a pattern. Raises OptionError when a method of its path has a handler already."""
        routes = self._routes.setdefault(pattern.shape, [])
        for known, _ in routes:
            if shared_methods := set(known.methods) & set(pattern.methods):
                raise OptionError(
                    "http", f"{min(shared_methods)} of this path is served by another route on this listener"
                )
        routes.append((pattern, handler))
        mask = tuple(isinstance(part, tuple) for part in pattern.segments)
        if pattern.rest:
            self._prefix_masks = sorted({mask, *self._prefix_masks}, key=lambda mask: (-len(mask), mask))
        else:
            self._masks[len(mask)] = sorted({mask, *self._masks.get(len(mask), ())})

    def remove(self, handler: T, pattern: Pattern) -> None:
        """Removes the patterns of a handler that clash with `pattern`."""
        routes = self._routes.pop(pattern.shape, ())
        if others := [(known, other) for known, other in routes if other != handler or not pattern.clashes(known)]:
            self._routes[pattern.shape] = others

    def is_routed_to(self, pattern: Pattern, handler: T) -> bool:
        """Whether requests for this pattern reach this handler."""
        return any(known.clashes(pattern) and other == handler for known, other in self._routes.get(pattern.shape, ()))

    def match(self, method: str, path: str) -> tuple[T, dict[str, str]] | set[str]:
        """Returns the handler and the parameters. If there is none for the method, returns the methods that the path
        allows; an empty set means that the path is unknown. Raises UnicodeDecodeError when the path is not UTF-8."""
        segments = path[1:].split("/")
        if "%" in path:
            segments = [decode_segment(part) for part in segments]
        for pattern, handler in self._routes.get(tuple(segments), ()):
            if method in pattern.methods:
                return handler, {}
        allowed: set[str] = set()
        for shape in self._shapes(segments):
            for pattern, handler in self._routes.get(shape, ()):
                if (values := pattern.match(segments)) is None:
                    continue
                if method in pattern.methods:
                    return handler, values
                allowed.update(pattern.methods)
        return allowed

    def _shapes(self, segments: list[str]) -> Iterator[Shape]:
        """Yields the keys under which the route for a request path is looked up: its segments, with None for
        parameters.

        They come in the order of precedence: whole paths before prefixes.
        """
        path_masks = self._masks.get(len(segments), [])
        for masks, end in (path_masks, ()), (self._prefix_masks, (...,)):
            for mask in masks:
                if len(mask) <= len(segments):
                    yield (*(None if is_parameter else segments[at] for at, is_parameter in enumerate(mask)), *end)
