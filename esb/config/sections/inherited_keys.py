"""`like` of a target: it takes the keys of another target."""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

import msgspec

from esb.config.sections.files.overlay import ComponentNames, without_replaced_adapter
from esb.config.specs.components import Place
from esb.config.specs.key_facts import Key, list_keys
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics, Expansion, SourceMap, suggest_name
from esb.config.toml.keys import CONNECTION, struct_keys
from esb.config.toml.structs import fields_of
from esb.plugin.component import Component
from esb.plugin.option_types import decode_option

KEY: Final = "like"
NOT_INHERITED: Final = frozenset(list_keys(Key.NOT_INHERITED, TargetSpec))
_HOST: Final = re.compile(r"://(?:[^/@]*@)?([^/?]*)")
_PORT: Final = re.compile(r":\d+(?=,|$)")


class InheritedKeys:
    """Resolves `like`, by which a target inherits the keys of another. `lenders` collects the targets that are
    inherited from.
    """

    def __init__(self, merged: Mapping[str, Any], diagnostics: Diagnostics, components: ComponentNames) -> None:
        self._merged = merged
        self._diagnostics = diagnostics
        self._components = components
        self._resolved: dict[str, Any] = {}
        self.lenders: set[str] = set()

    def apply(self) -> Mapping[str, Any]:
        """Returns the values in which each target has its inherited keys in place of `like`."""
        targets = self._merged.get("target")
        if not isinstance(targets, Mapping):
            return self._merged
        return {**self._merged, "target": {name: self._resolve(name, ()) for name in targets}}

    def _resolve(self, name: str, chain: tuple[str, ...]) -> Any:
        value = self._merged["target"][name]
        if not isinstance(value, Mapping) or KEY not in value:
            return value
        if any(KEY in struct_keys(adapter.options) for adapter in self._adapters(value)):
            return value
        if name not in self._resolved:
            own = {key: item for key, item in value.items() if key != KEY}
            lender = value[KEY]
            if self._check_lender(lender, (*chain, name)):
                own = self._inherit(name, own, lender, self._resolve(lender, (*chain, name)))
            self._resolved[name] = own
        return self._resolved[name]

    def _check_lender(self, lender: Any, chain: tuple[str, ...]) -> bool:
        """Whether the last target of the chain can take the keys of `lender`. Reports why not."""
        targets = self._merged["target"]
        place = ("target", chain[-1], KEY)
        prefix = f'target "{chain[-1]}": '
        if not isinstance(lender, str):
            self._diagnostics.add(place, "E112", f"{prefix}like names one target", 'write like = "NAME"')
        elif not isinstance(targets.get(lender), Mapping):
            self._diagnostics.add(place, "E206", f'{prefix}no target named "{lender}"', suggest_name(lender, targets))
        elif lender in chain:
            circle = " -> ".join((*chain[chain.index(lender) :], lender))
            self._diagnostics.add(
                place, "E275", f"{prefix}like leads in a circle: {circle}", "remove like from one of these targets"
            )
        else:
            return True
        return False

    def _inherit(self, name: str, own: Mapping[str, Any], lender: str, lent: Mapping[str, Any]) -> dict[str, Any]:
        self.lenders.add(lender)
        source_map = self._diagnostics.source_map
        kept = without_replaced_adapter(lent, own, "target", self._components)
        kept = {key: item for key, item in kept.items() if key not in NOT_INHERITED}
        if kept.get("tls") is False and self._find_server({**kept, **own}) != self._find_server(lent):
            del kept["tls"]  # it says that the way to the lender's host is trusted
        if not self._adapters(own):  # a path means the same folder as in the lender
            source_map.set_folder(("target", name), source_map.folder(("target", lender)))
        own = {key: item for key, item in own.items() if key in kept or key not in _taken_back(own, lent)}
        merge = KeyMerge(source_map, ("target", name, KEY))
        if kept.get(CONNECTION) and not self._adapters(kept):  # the adapter is not known yet: `false` is left for then
            kept = {key: item for key, item in kept.items() if own.get(key) is not False}
        return merge.apply(own, kept, ("target", name), ("target", lender), self._adapters(kept))

    def _find_server(self, section: Mapping[str, Any]) -> list[str]:
        """Returns the name of a target's connection, or else the host in its address."""
        if section.get(CONNECTION):
            return [str(section[CONNECTION])]
        adapters = self._adapters(section)
        return [_host_of(str(section.get(item.address_option or item.name) or section[item.name])) for item in adapters]

    def _adapters(self, value: Mapping[str, Any]) -> list[Component[Any]]:
        return [self._components["target", key] for key in value if ("target", key) in self._components]


class KeyMerge(msgspec.Struct, frozen=True):
    """Merges inherited keys into a section, and records where each is written. `reference` is the place at which the
    section names the one that it inherits from.
    """

    source_map: SourceMap
    reference: Place

    def apply(
        self,
        own: Mapping[str, Any],
        lent: Mapping[str, Any],
        place: Place,
        origin: Place,
        adapters: Iterable[Component[Any]] = (),
    ) -> dict[str, Any]:
        """Merges a section's own keys over the inherited ones in `lent`.

        Tables are merged key by key; any other own value replaces the inherited one. `false` removes a key, unless it
        is a value for one of the `adapters`.
        """
        removed = _taken_back(own, lent) - {key for adapter in adapters for key in options_taking_false(adapter)}
        result = {key: item for key, item in {**lent, **own}.items() if key not in removed}
        for key in result.keys() & lent.keys():
            here = (*place, key)
            there = (*origin, key)
            if key not in own:
                self.record_location(lent[key], here, there)
            elif isinstance(own[key], Mapping) and isinstance(lent[key], Mapping):
                result[key] = self.apply(own[key], lent[key], here, there)
        return result

    def record_location(self, value: Any, place: Place, origin: Place) -> None:
        """Records in the source map where an inherited value is written. Each key of a table has its own origin, since
        an environment may have replaced it.
        """
        location = self.source_map.require_location(origin)
        use = self.source_map.require_location(self.reference)
        self.source_map.add_inherited(place, Expansion(location, use, given=False, exact=True))
        if isinstance(value, Mapping):
            for key, item in value.items():
                self.record_location(item, (*place, key), (*origin, key))


def _host_of(address: str) -> str:
    """Returns the host of a URL. Any other address only loses its port."""
    url = _HOST.search(address)
    return _PORT.sub("", url[1] if url else address).lower()


def _taken_back(own: Mapping[str, Any], lent: Mapping[str, Any]) -> set[str]:
    """The inherited keys that a section removes by setting them to `false`."""
    return {key for key, item in lent.items() if own.get(key) is False and not isinstance(item, bool)}


def options_taking_false(adapter: Component[Any]) -> frozenset[str]:
    """The options for which `false` is a value, and may differ from the default."""
    options: type[msgspec.Struct] = adapter.options
    return _fields_taking_false(options) | answer_keys(adapter)


def answer_keys(component: Component[Any]) -> frozenset[str]:
    """Returns the keys that the bus itself reads if they are false.

    Each component that may connect to a system takes `tls = false`, whichever options it has.
    """
    may_connect = component.calls is not None or not (component.trusted or component.kind in ("step", "codec"))
    options: type[msgspec.Struct] = component.options
    return frozenset({"tls"} if may_connect else ()) - _fields_taking_false(options)


def without_answers(component: Component[Any], values: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the keys of a section without a `tls = false` that is no option of its component."""
    return {key: item for key, item in values.items() if item is not False or key not in answer_keys(component)}


@lru_cache(256)
def _fields_taking_false(options: type[msgspec.Struct]) -> frozenset[str]:
    found = set()
    for field in fields_of(options):
        with suppress(msgspec.ValidationError):
            msgspec.convert(False, field.type, dec_hook=decode_option)
            found.add(field.encode_name)
    return frozenset(found)
