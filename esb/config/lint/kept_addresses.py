"""Finds an address that an environment replaces in one place and leaves in another, and a forgotten connection."""

import re
from collections.abc import Iterator, Mapping
from functools import reduce
from itertools import takewhile
from operator import getitem
from pathlib import Path
from typing import Any, Final

from esb.config.sections.files.overlay import ComponentNames
from esb.config.sections.option_values import leaves
from esb.config.sections.rows.reader import list_row_lookups
from esb.config.specs.components import Place
from esb.config.toml.answers import offer_answers
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.toml.writer import format_key, format_value
from esb.plugin.declarations.remote import Remote
from esb.redaction import mask_login

Address = tuple[str, ...]
"""A server with the parts of its path and a last "", or the parts of another name, such as a folder."""

_SECTIONS: Final = ("connection", "route", "target", "lookup", "steps", "auth", "notify", "bus")
_NOT_CALLED: Final = frozenset({"about", "why", "note", "runbook", "contact", "successor", "headers", "page_url"})
_URL: Final = re.compile(r"(?:\S+ +)?([\w+]+://[^/?\s]+)(.*)")
_SERVERS: Final = re.compile(r"[\w.-]+:\d+(?:, *[\w.-]+:\d+)*")


def check_kept_addresses(
    before: Mapping[str, Any], after: Mapping[str, Any], file: str, diagnostics: Diagnostics, components: ComponentNames
) -> None:
    """Reports W277 for an address that an environment replaces in one place and keeps in another, and for a connection
    that it keeps while it replaces others.

    `before` and `after` are the values without and with the environment in `file`. An address that this file repeats is
    meant to stay.
    """
    new = list(_list_addresses(after, components))
    by_place = dict(new)
    replaced = dict[Address, Place]()
    for place, old in _list_addresses(before, components):
        if place == ("bus", "broker") and after.get("bus", {}).get("broker") == "embedded":
            continue  # no other server takes its place
        now = by_place.get(place, () if old[-1] == "" else old)  # a folder's neighbours need not become a server too
        if (place, old) not in new:  # the address counts up to its first part that has changed
            starts = (old[:length] for length in range(1, len(old)) if old[:length] != now[:length])
            replaced.setdefault(next(starts, old), place)
    written = {place for place, _ in new if diagnostics.source_map.require_location(place).file.name == file}
    settled = {place[:2] for place in written}
    for place, address in new:
        other = next((found for start, found in replaced.items() if address[: len(start)] == start), None)
        if other is not None and place not in written:
            fault = f'keeps this address here, but replaces the same address in {other[0]} "{other[1]}"'
        elif (
            replaced and place[0] == "connection" and place[:2] not in settled and not address[0].startswith("secret:")
        ):
            settled.add(place[:2])
            fault = "replaces other addresses, but seems to have forgotten this one"
        else:
            continue
        message = f"{message_prefix(place)}the environment {fault}, so messages can reach the wrong system"
        diagnostics.block(place, "W277", message, _offer_address(place, after, Path(file).name))


def check_kept_rows(values: Mapping[str, Any], file: str, diagnostics: Diagnostics) -> None:
    """Reports W277 for each lookup with `templates` for which the environment in `file` names no `csv`."""
    for name in list_row_lookups(values):
        place = ("lookup", name, "csv")
        if diagnostics.source_map.require_location(place).file.name != file:
            message = f"{message_prefix(place)}the environment keeps these rows, so messages can reach the wrong system"
            diagnostics.block(place, "W277", message, _offer_address(place, values, Path(file).name))


def _offer_address(place: Place, values: Mapping[str, Any], file: str) -> str:
    """Offers the lines by which the file of an environment replaces or repeats the address at a place."""
    # An environment replaces a list as a whole.
    names = [str(name) for name in takewhile(lambda part: isinstance(part, str), place)]
    depth = 2 if len(names) > 2 else 1
    section = ".".join(map(format_key, names[:depth]))
    key = ".".join(map(format_key, names[depth:]))
    value: Any = reduce(getitem, names, values)
    blank = "[...]" if isinstance(value, list) else '"..."'
    answers = [
        (f"{key} = {blank}", "with the address of this environment"),
        (f"{key} = {mask_login(format_value(value))}", "if both environments use the same"),
    ]
    return offer_answers(answers, f"[{section}] in {file}")


def _list_addresses(values: Mapping[str, Any], components: ComponentNames) -> Iterator[tuple[Place, Address]]:
    """Yields the place and the parts of each address in the raw values: each URL, and the main option of each
    adapter.
    """
    for place, value in leaves({key: values.get(key, {}) for key in _SECTIONS}):
        if not isinstance(value, str) or not _NOT_CALLED.isdisjoint(place[2:] or place):
            continue
        if url := _URL.fullmatch(value):
            server = Remote.of_url(url[1])
            yield place, (str(server) if server.host else url[1], *re.findall(r"[^/?&]+", url[2]), "")
        elif _is_main_option(place, components):
            names = re.split(", *", value) if _SERVERS.fullmatch(value) else [value.replace(":///", ":")]
            yield from ((place, tuple(re.findall(r"^/?[^/]+|[^/]+", name))) for name in names if name.strip("/"))


def _is_main_option(place: Place, components: ComponentNames) -> bool:
    match place:
        case ("target" | "connection", _, str(key)) | ("route", _, "from", str(key)) | (_, _, "from", int(), str(key)):
            adapter = components.get(("target", key)) or components.get(("source", key))
            return adapter is not None and bool(adapter.calls or adapter.reach or not adapter.trusted)
    return place[::2] == ("lookup", "url")
