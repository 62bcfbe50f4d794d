"""Finds the settings at which a guess can be corrected. Pure.

Their hash tells a correction from an unrelated change, also after a restart."""

import re
from collections.abc import Iterator
from hashlib import sha256
from typing import Any, Final

from esb.config.model import Config
from esb.config.route_graph import DETACHED_EDGES, RouteGraph
from esb.config.sections.option_values import leaves
from esb.config.specs.components import Place, SourceSpec
from esb.config.specs.key_facts import Key, list_keys
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.tools.affected_routes import routes_planning_for, used_places
from esb.config.ways import steps_of_config
from esb.engine.routing.guesses.guess_places import MadeGuess

OPERATING_KEYS: Final = frozenset({*list_keys(Key.OPERATING, RouteSpec, SourceSpec, TargetSpec), "tls", "strict"})
"""Keys of routes, sources and targets that change no content. Only stored configurations have `strict`."""
_NAMED_IN_TEXTS: Final = ("steps", "decision", "lookup", "var", "namespaces")
"""The sections whose entries count if another setting has their name."""
_KEYS_WITH_RECIPIENTS: Final = frozenset(("to", "target", "allow", "response", "reply", "from", "answer"))
_RECIPIENT: Final = re.compile(r"(?:^|(?<=from:)|(?<=delivered:))(?:route:)?[\w-]+$")

Settings = dict[Place, Any]


def hash_settings(notice: MadeGuess, config: Config) -> str:
    """Hashes the settings that can correct a guess. Another hash means that it may have been corrected."""
    settings: Settings = {("esb",): config.raw_values.get("esb")}
    for section in set(_list_sections(notice, config)):
        settings |= _choose_settings(notice, section, _read_section(config, section))
    for kind in _NAMED_IN_TEXTS:
        words = set(re.findall(r"[\w-]+", repr(settings)))
        for name in words.intersection(config.raw_values.get(kind, ())):
            settings |= _read_section(config, (kind, name))
    if notice.guess.lacks:
        settings |= _read_section(config, ("defaults", "missing"))
    lines = sorted(map(ascii, settings.items()))
    return sha256(ascii(lines).encode()).hexdigest()


def _list_sections(notice: MadeGuess, config: Config) -> Iterator[Place]:
    """Yields the sections of the configuration in which a user could correct a guess about data: the one in which it
    was made, and those of the routes that its messages have passed.
    """
    if notice.within:
        yield notice.within[:2]
    if notice.text == f"target.{notice.target}":  # about a response, which no route can correct
        return
    if notice.route:
        # The hash is stored, so it would end open problems if publishers were added to it.
        names = RouteGraph(config.routes, without=DETACHED_EDGES).feeding([notice.route])
    elif notice.target:
        names = routes_planning_for(config, notice.target)
    else:
        names = set(config.routes)
    for name in config.routes.keys() & {*names, notice.route}:
        yield ("route", name)
        places = map(config.names.stored_place, used_places(config, config.routes[name]))
        yield from (place[:2] for place in places if place[0] != "route")


def _read_section(config: Config, section: Place) -> Settings:
    kind, name = section
    settings = dict(leaves(config.raw_section(str(kind), name), section))
    is_renamed = config.names and kind in ("route", "target", "steps")
    return _with_stored_names(settings, config) if is_renamed else settings


def _with_stored_names(settings: Settings, config: Config) -> Settings:
    """Replaces the names of renamed recipients in these settings by their permanent (stored) names, before the settings
    are hashed. A rename corrects no guess, so it must not change the hash.
    """
    naming = {spec.component.name for spec in (*steps_of_config(config), *config.targets.values()) if spec.names}
    result = dict(settings)
    for place, value in settings.items():
        keys = [key for key in place[2:] if isinstance(key, str)]
        is_recipient = _KEYS_WITH_RECIPIENTS.intersection(keys[-1:]) or naming.intersection(keys)
        if is_recipient and isinstance(value, str):
            result[place] = _RECIPIENT.sub(lambda found: config.names.stored("target", found[0]), value)
    return result


def _choose_settings(notice: MadeGuess, section: Place, settings: Settings) -> Settings:
    """Returns those settings of one section of the configuration whose change could correct the guess behind a
    notice.
    """
    is_in_steps = notice.within[:1] == ("route",) and notice.within[2:3] == ("do",)
    if section[0] == "map":
        own_lines = {place: value for place, value in settings.items() if value == notice.text}
        variables = {place: value for place, value in settings.items() if "let" in place[2:]}
        return own_lines | variables if own_lines else settings
    if section[0] == "target" and section[1] != notice.target and (is_in_steps or notice.target):
        return {}
    return {place: value for place, value in settings.items() if not _is_operating(place)}


def _is_operating(place: Place) -> bool:
    """Whether a setting only says how a route, a source or a target is operated, as `retry` does (`OPERATING_KEYS`)."""
    keys = [key for key in place[2:] if isinstance(key, str) and key != "from"]
    return place[0] in ("route", "target") and not OPERATING_KEYS.isdisjoint(keys[:1])
