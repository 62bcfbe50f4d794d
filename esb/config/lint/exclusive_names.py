"""Reports resources that several places use: the same path of a listener, the same files of a folder, the same
port."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from esb.config.model import Config
from esb.config.specs.components import ComponentSpec, Place, ReplySpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.network.options import LISTENER_PREFIX, PORT_PREFIX, PortOptions

_URL: Final = re.compile(r"(?:([A-Z]+) )?https?://([^/:{}]+|\[[^\]]+\]):(\d+)(/[^?#]*)")
_FOLDER_MARK: Final = "{here}"
"""In an exclusive name: the folder where relative paths start."""
_IN_FOLDER: Final = " in folder "
"""In an exclusive name: stands between the pattern of a file and the pattern of its folder."""
_LOOPBACK_HOSTS: Final = frozenset({"localhost", "127.0.0.1", "[::1]"})
_ALL_INTERFACES: Final = frozenset({"", "0.0.0.0", "[::]"})


class ExclusiveNames:
    """Reports resources that two sources or targets claim, such as a path or a port. It records the first place that
    uses each one.
    """

    def __init__(self, config: Config, diagnostics: Diagnostics) -> None:
        self._config = config
        self._diagnostics = diagnostics
        self._first: dict[tuple[str, str, str], Place] = {}
        # Each pattern with its end, which rules out most overlaps.
        self._patterns: dict[tuple[str, str], list[tuple[str, str]]] = {}
        self._ports: list[tuple[ComponentSpec, str]] = []

    def add(self, spec: ComponentSpec, patterns: Sequence[str]) -> None:
        """Adds the exclusive names of a component. Reports a name that equals or overlaps one of another place."""
        component = spec.component
        for declared in patterns:
            pattern = self._with_folder(declared, spec)
            key = (component.kind, "" if pattern.startswith(PORT_PREFIX) else component.name, pattern)
            first = self._first.setdefault(key, spec.place)
            if first != spec.place:
                message = f"{message_prefix(spec.place)}{pattern} is already used by {_section_name(first)}"
                self._diagnostics.add(
                    (*spec.place, component.name), "E182", message, "give one of the two sources another address"
                )
            elif pattern.startswith(PORT_PREFIX) and component.kind == "source":
                self._ports.append((spec, pattern.removeprefix(PORT_PREFIX)))
            elif "*" in pattern or "?" in pattern or _IN_FOLDER in pattern:
                self._check_overlap(pattern, spec)

    def _with_folder(self, name: str, spec: ComponentSpec) -> str:
        """The name, with its path counted from the main file's folder."""
        before, mark, path = name.partition(_FOLDER_MARK)
        if not mark or spec.folder is None:
            return before + path
        return before + os.path.relpath(self._config.folder_of(spec) / path, self._config.folder)

    def _check_overlap(self, pattern: str, spec: ComponentSpec) -> None:
        kind = (spec.component.kind, spec.component.name)
        known = self._patterns.setdefault(kind, [])
        end = pattern.replace("?", "*").rpartition("*")[2]
        for other in [other for its, other in known if its.endswith(end) or end.endswith(its)]:
            first = self._first[*kind, other]
            if first != spec.place and _names_overlap(pattern, other):
                message = f"{message_prefix(spec.place)}{pattern} overlaps with {other} of {_section_name(first)}"
                hint = "write patterns that do not overlap, because a file that matches both is read by only one source"
                self._diagnostics.block(
                    (*spec.place, kind[1]), "W325", message, hint, waive_if="no file will fit both patterns"
                )
                break
        known.append((end, pattern))

    def check_ports(self) -> None:
        """Reports a port that is opened twice: by listeners that sources use, by sources with a port of their own, or
        by one of these and the admin API."""
        config = self._config
        known = dict[str, str]()
        used = {source.option("listener") for source in config.sources if not isinstance(source.options, PortOptions)}
        for name, listener in config.listeners.items():
            if name in used:
                if (first := _find_port(listener.bind, known)) is not None:
                    message = f'listener "{name}": {listener.bind} is also the port of {first}'
                    hint = "use another port, or one listener for both"
                    self._diagnostics.add(("listener", name, "bind"), "E252", message, hint)
                known.setdefault(listener.bind, f'listener "{name}"')
        known.setdefault(config.bus.admin or "", "the admin API")
        for spec, port in self._ports:
            named = config.listeners.get(port.removeprefix(LISTENER_PREFIX))
            address = port.strip() if named is None else named.bind
            if (first := _find_port(address, known)) is not None:
                message = f"{message_prefix(spec.place)}{address} is also the port of {first}"
                self._diagnostics.add((*spec.place, spec.component.name), "E252", message, "use another port")
            known.setdefault(address, _section_name(spec.place))

    def check_calls_to_self(self) -> None:
        """Warns of targets that call a route of this bus and wait for its deliveries: after a failure both would
        retry."""
        served = {pattern: place for (kind, _, pattern), place in self._first.items() if kind == "source"}
        for target in self._config.targets.values():
            for pattern in self._called_paths(target):
                place = served.get(pattern)
                route = None if place is None else self._config.routes.get(str(place[1]))
                sources = () if route is None else route.sources
                reply = next((source.reply for source in sources if source.place == place), ReplySpec())
                if route is not None and reply.kind != "stored":
                    message = (
                        f'it calls route "{route.name}" of this bus, which replies after delivery. After '
                        f"an error both retry, so the retries multiply"
                    )
                    hint = f'write to = ["route:{route.name}"] instead, or use reply = "202 after stored" there'
                    self._diagnostics.warn(target.place, "W323", f'target "{target.name}": {message}', hint, key=True)

    def called_routes(self, target: TargetSpec) -> list[str]:
        """The routes of this bus that get the requests of a target."""
        places = (self._first.get(("source", target.component.name, path)) for path in self._called_paths(target))
        return [str(place[1]) for place in places if place is not None]

    def _called_paths(self, target: TargetSpec) -> Iterator[str]:
        """Yields a text such as "POST /orders on listener main" if a target's URL points to one of this bus's own
        listeners. Sources claim their paths in the same form.
        """
        found = _URL.match(str(target.main_value))
        if found is None:
            return
        for name, listener in self._config.listeners.items():
            host, _, port = listener.bind.rpartition(":")
            is_own = found[2] == host or (found[2] in _LOOPBACK_HOSTS and host in _ALL_INTERFACES | _LOOPBACK_HOSTS)
            if is_own and port == found[3]:
                yield f"{found[1] or 'POST'} {re.sub(r'{[^}]*}', '{}', found[4])} on listener {name}"


def _find_port(address: str, known: Mapping[str, str]) -> str | None:
    """The first user of a known address that cannot be opened beside this one. Port 0 stands for any free port."""
    host, _, port = address.rpartition(":")
    for other, user in known.items():
        other_host, _, other_port = other.rpartition(":")
        hosts = {"127.0.0.1" if name == "localhost" else name for name in (host, other_host)}
        if port == other_port != "0" and (len(hosts) == 1 or hosts & _ALL_INTERFACES):
            return user
    return None


def _section_name(place: Place) -> str:
    return " ".join(str(part) for part in place[:2])


def _names_overlap(one: str, other: str) -> bool:
    """Whether two patterns can match the same resource. File names and folders are compared apart, so that no `*`
    reaches over both.
    """
    return all(map(patterns_overlap, one.partition(_IN_FOLDER), other.partition(_IN_FOLDER)))


def patterns_overlap(one: str, other: str) -> bool:
    """Whether some text matches both patterns. `*` is any text, `?` any character."""
    if "[" in one or "[" in other:
        return False  # character sets are not compared
    if {"*", "?"}.isdisjoint(one + other):
        return one == other
    # fits[b]: whether what is left of `one` and other[b:] can be the same text; from the ends to the beginnings.
    fits = [not other[b:].strip("*") for b in range(len(other) + 1)]
    for letter in reversed(one):
        before, fits = fits, [False] * (len(other) + 1)
        fits[-1] = letter == "*" and before[-1]
        for b in range(len(other) - 1, -1, -1):
            if letter == "*" or other[b] == "*":
                fits[b] = before[b] or fits[b + 1]
            else:
                fits[b] = before[b + 1] and (letter == other[b] or "?" in (letter, other[b]))
    return fits[0]
