"""`[connection.NAME]`: the address and login of a system, which sources, targets, lookups and channels share.

Each use gets the values that it would have without the connection. So adapters, plans and rights see no difference."""

import os
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

from esb.config.sections.access.channel_connections import (
    CHANNEL_KEYS,
    CHANNEL_KIND_OF_ADAPTER,
    channel_address,
    channel_values,
)
from esb.config.sections.access.connection_paths import join_address, move_paths
from esb.config.sections.files.overlay import ComponentNames
from esb.config.sections.inherited_keys import NOT_INHERITED, KeyMerge, answer_keys, options_taking_false
from esb.config.specs.components import ConnectionSpec, Place
from esb.config.toml import keys
from esb.config.toml.diagnostics import Diagnostics, Expansion, message_prefix, suggest_name
from esb.config.toml.keys import CONNECTION
from esb.errors import OptionError
from esb.plugin.component import Component, Kind
from esb.plugin.on_demand import lookup_reader

Values = Mapping[str, Any]

POOL_SIZE: Final = "pool_size"
_KINDS: Final[tuple[Kind, ...]] = ("target", "source")
_CERTIFICATES: Final = frozenset({"ca", "cert", "key"})
BUS_KEYS: Final = frozendict(
    source=keys.SOURCE - {"name"},
    target=keys.TARGET - NOT_INHERITED - {"do", "accepts", "like", "policy"},
)
"""The keys of the bus that a connection can give."""


class Connections:
    """Resolves the key `connection`: gives each source, target, lookup and channel the values of the
    `[connection.NAME]` that it names.
    """

    def __init__(self, merged: Values, diagnostics: Diagnostics, components: ComponentNames) -> None:
        self._merged = merged
        self._diagnostics = diagnostics
        self._components = components
        self._sections = _list_sections(merged, CONNECTION)
        self._adapters = {name: find_adapters(section, components) for name, section in self._sections.items()}
        self._uses: dict[str, list[Place]] = defaultdict(list)
        self._taken: dict[str, set[str]] = defaultdict(set)

    def apply(self) -> tuple[Values, dict[str, ConnectionSpec]]:
        """Returns the values in which each use has the keys of its connection, and the connections."""
        result = dict(self._merged)
        for kind in ("route", "target", "lookup", "notify"):
            if sections := _list_sections(result, kind):
                result[kind] = result[kind] | {name: self._visit(item, (kind, name)) for name, item in sections.items()}
        return result, {name: self._read(name, section) for name, section in self._sections.items()}

    def _read(self, name: str, section: Values) -> ConnectionSpec:
        """Builds the spec of one connection, and reports its unknown and unused keys. The uses report an unknown
        adapter, since only this machine may lack it.
        """
        place = (CONNECTION, name)
        adapter = ""
        address = ""
        pool_size = None
        if adapters := self._adapters[name]:
            adapter = adapters[0].name
            address = str(section.get(_address_key(adapters[0]), section[adapter]))
            own = {"about"}
            if any(item.pooled for item in adapters):
                own.add(POOL_SIZE)
                pool_size = self._read_pool_size(section.get(POOL_SIZE), place)
            allowed = own.union(*map(_given_keys, adapters))
            keys.check_keys(self._diagnostics, place, section, allowed, suggest_name, message_prefix(place))
            for key in section.keys() & allowed - self._taken.get(name, allowed) - own:
                message = f"{message_prefix(place)}{key} has no effect: nothing that uses the connection has this key"
                self._diagnostics.warn((*place, key), "W309", message, "leave it out", key=True)
        return ConnectionSpec(adapter, address, str(section.get("about", "")), tuple(self._uses[name]), pool_size)

    def _read_pool_size(self, value: object, place: Place) -> int | None:
        if type(value) is int and value >= 1:
            return value
        if value is not None and value is not False:
            message = f'{message_prefix(place)}"{POOL_SIZE}" is {value!r}'
            self._diagnostics.add((*place, POOL_SIZE), "E112", message, "it must be a whole number, 1 or more")
        return None

    def _visit(self, value: Any, place: Place) -> Any:
        """Returns the raw value at a place, with the `connection` of each source, target, lookup or channel in it
        resolved.
        """
        if place[:-1] == ("route",):
            return {key: self._visit(item, (*place, key)) if key == "from" else item for key, item in value.items()}
        if isinstance(value, list):
            return [self._visit(item, (*place, index)) for index, item in enumerate(value)]
        kind: Kind = "source" if place[0] == "route" else "target"
        if not isinstance(value, Mapping) or CONNECTION not in value or self._is_option(kind, value):
            return value
        own = {key: item for key, item in value.items() if key != CONNECTION}
        name = value[CONNECTION]
        if name is False:
            return own
        if self._diagnostics.check_defined(str(name), self._sections, (*place, CONNECTION), CONNECTION, "E276"):
            self._uses[str(name)].append(place)
            try:
                if place[0] == "notify":
                    return self._resolve_channel(own, place, str(name))
                return self._resolve(kind, own, place, str(name))
            except OptionError as error:
                message = message_prefix(place) + error.problems[0].message
                hint = error.problems[0].hint
                self._diagnostics.add((*place, error.option), "E276", message, hint)
        self._diagnostics.unresolved.add(place)
        return own

    def _is_option(self, kind: Kind, value: Values) -> bool:
        """Whether the plugin that this section uses has its own key `connection`, which then names no
        `[connection.NAME]`.
        """
        named = [self._components[kind, key] for key in value if (kind, key) in self._components]
        return any(CONNECTION in {item.name, *_option_keys(item)} for item in named)

    def _resolve(self, kind: Kind, own: dict[str, Any], place: Place, name: str) -> Values:
        """Returns the values of a source, target or lookup, merged over those of its connection. Raises OptionError."""
        section = self._sections[name]
        adapters = self._adapters[name]
        source_map = self._diagnostics.source_map
        merge = KeyMerge(source_map, (*place, CONNECTION))
        origin = (CONNECTION, name)
        if not adapters:
            return merge.apply(own, section, place, origin)
        adapter = adapters[0] if place[0] == "lookup" else self._select_adapter(kind, own, name)
        address = _address_key(adapter)
        base_key = address if adapter.name == adapters[0].name else _address_key(adapters[0])
        taken = {base_key, *_system_keys(adapters), *(() if place[0] == "lookup" else _given_keys(adapter))}
        given = {address if key == base_key else key: item for key, item in section.items() if key in taken}
        self._taken[name] |= taken
        given = move_paths(adapter, _with_certificates(adapter, given), own, place, origin, source_map)
        if place[0] == "lookup":
            given, address = _for_lookup(given, address, own), "url"
        # Any other `false` has already removed a key of `like`, or of the file below an environment.
        may_be_false = {*given.keys() - {address}, *NOT_INHERITED, *options_taking_false(adapter)}
        own = {key: item for key, item in own.items() if item is not False or key in may_be_false}
        added = {key: own.pop(key) for key in (address, *keys.PATH_KEYS - _option_keys(adapter)) if key in own}
        if address in given:
            base = given.pop(address)
            own = {address: join_address(base, added, is_local=adapter.calls is None) if added else base, **own}
            _record_address(merge, (*place, address), (*origin, base_key), added)
        elif added:
            raise OptionError(min(added), f'connection "{name}" has no {address}', "write it in the connection")
        return merge.apply(own, given, place, origin, [adapter])

    def _resolve_channel(self, own: dict[str, Any], place: Place, name: str) -> Values:
        """Returns the values of a `[notify.NAME]`, merged over those of its connection. Raises OptionError."""
        section = self._sections[name]
        adapter = next((key for key in CHANNEL_KIND_OF_ADAPTER if key in section), None)
        if adapter is None:
            raise OptionError(CONNECTION, "a channel uses only smtp and http", "name another connection")
        self._taken[name] |= {adapter, *CHANNEL_KEYS}
        source_map = self._diagnostics.source_map
        origin = (CONNECTION, name)
        given = channel_values(section, own)
        if isinstance(given.get("ca"), str) and not given["ca"].startswith("/"):
            given["ca"] = os.path.relpath(source_map.folder(origin) / given["ca"], source_map.folder(("esb",)))
        for key in own.keys() & {"starttls", "tls"}:  # `false` is a value here, and removes no key
            given.pop(key, None)
        kind = CHANNEL_KIND_OF_ADAPTER[adapter]
        added = {key: own.pop(key) for key in (kind, "path") if key in own}
        own[kind] = channel_address(section[adapter], added)
        merge = KeyMerge(source_map, (*place, CONNECTION))
        _record_address(merge, (*place, kind), (*origin, adapter), added)
        return merge.apply(own, given, place, origin)

    def _select_adapter(self, kind: Kind, own: Values, name: str) -> Component[Any]:
        """Chooses the adapter for a source or target that uses a connection: the one that it names, or else, for a URL,
        one that calls it. Raises OptionError.
        """
        first = self._adapters[name][0].name
        fitting = [item for item in self._adapters[name] if item.kind == kind]
        if not fitting:
            raise OptionError(
                CONNECTION, f'connection "{name}" is for {first}, which cannot be a {kind}', "name another one"
            )
        is_url = "://" in str(self._sections[name][first])
        adapter = max(fitting, key=lambda item: (item.name in own, is_url and item.calls is not None))
        for key in own:
            if (kind, key) in self._components and key not in {adapter.name, *_option_keys(adapter)}:
                hint = f'write path = "..." in place of {key}, or connection = false'
                raise OptionError(key, f'connection "{name}" is for {first}, not for {key}', hint)
        return adapter


def find_adapters(section: Iterable[str], known: ComponentNames) -> list[Component[Any]]:
    """The adapters that can use a connection with these keys, beginning with the one that it names."""
    named = [known[kind, key] for key in section for kind in _KINDS if (kind, key) in known]
    named = [item for item in named if not any(item.name in _option_keys(other) for other in named)]
    named = [item for item in named if item.name == named[0].name]
    related = [(item.kind, name) for item in named for name in item.shares_connection_with]
    return named + [known[key] for key in related if key in known]


def _record_address(merge: KeyMerge, place: Place, origin: Place, added: Values) -> None:
    """Records in the source map where the address of a connection's use is written. An address with a path has two
    lines: errors are at the path, and name the other line.
    """
    if key := next((key for key in added if key != "method"), None):
        base, path = map(merge.source_map.require_location, (origin, (*place[:-1], key)))
        merge.source_map.add(place, *path, Expansion(base, path, given=True, exact=False))
    else:
        merge.record_location(None, place, origin)


def _system_keys(adapters: list[Component[Any]]) -> set[str]:
    """Returns the keys of a connection that apply to both sources and targets, such as `tls`. A source or target whose
    adapter lacks one of them must not ignore it.
    """
    targets, sources = (
        {key for item in adapters if item.kind == kind for key in _option_keys(item)} for kind in _KINDS
    )
    return {"auth", *targets & sources, *({"tls"} & targets if "ca" in targets else ())}


def _with_certificates(adapter: Component[Any], given: dict[str, Any]) -> dict[str, Any]:
    """Writes `ca`, `cert` and `key` as the adapter takes them: SOAP has them in `tls`, and HTTP has not."""
    options = _option_keys(adapter)
    tls = given.get("tls", {})
    if not isinstance(tls, Mapping):
        return given
    if "ca" in options and "tls" not in options and tls.keys() <= _CERTIFICATES:
        return {key: item for key, item in {**tls, **given}.items() if key != "tls"}
    files = {key: item for key, item in given.items() if key in _CERTIFICATES - options and "tls" in options}
    return {key: item for key, item in given.items() if key not in files} | ({"tls": {**tls, **files}} if files else {})


def _for_lookup(given: Values, address: str, own: Values) -> dict[str, Any]:
    """Converts the keys of a database connection to the options of an SQL lookup. Raises OptionError."""
    if "url" in own:
        raise OptionError("url", "the connection gives the url", "change it there, or write connection = false")
    if address != lookup_reader().name:
        raise OptionError(CONNECTION, "a lookup reads only SQL databases", "name another connection")
    return {"url": given[address], **{key: item for key, item in given.items() if key not in (address, "table")}}


def _list_sections(merged: Values, kind: str) -> dict[str, Values]:
    """The sections `[kind.NAME]`. The loader reports other values."""
    named = merged[kind] if isinstance(merged.get(kind), Mapping) else {}
    return {name: item for name, item in named.items() if isinstance(item, Mapping)}


def _address_key(adapter: Component[Any]) -> str:
    return adapter.address_option or adapter.name


def _option_keys(adapter: Component[Any]) -> frozenset[str]:
    return keys.struct_keys(adapter.options) - {adapter.main, adapter.name}


def _given_keys(adapter: Component[Any]) -> frozenset[str]:
    return _option_keys(adapter) | BUS_KEYS[adapter.kind] | answer_keys(adapter) | {adapter.name}
