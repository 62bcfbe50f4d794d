"""Gives each row its own secrets, and checks that no change of a cell can send a secret to another server."""

import re
from collections.abc import Iterator, Mapping
from functools import reduce
from itertools import pairwise
from operator import getitem
from typing import Any, Final

from esb.config.lint.remotes import list_secret_names
from esb.config.model import Config
from esb.config.sections.access.connections import find_adapters
from esb.config.sections.files.overlay import ComponentNames
from esb.config.sections.files.templates import fill_placeholders
from esb.config.sections.option_values import leaves
from esb.config.sections.rows.cell_addresses import FIELD
from esb.config.sections.rows.cell_rules import Gap, list_gaps
from esb.config.sections.rows.reader import report_cell
from esb.config.specs.components import Place
from esb.config.specs.routes import RowSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.toml.keys import CONNECTION
from esb.expressions.secret_references import REFERENCE
from esb.plugin.component import Component

IN_LOCATION: Final = re.compile(r"[\w\[][\w.:+\[\]-]*")
"""A cell in the location of a secret. It has no slash and no @, so these keep two cells apart."""
_SERVER_KEYS: Final = frozenset(
    {"url", "host", "hosts", "port", "endpoint", "region", "proxy", "redirects", "registry"}
)
"""The options that may name a server, beside the address of an adapter."""
_UNSENT_KEYS: Final = frozenset({"do", "sign", "verify", "users", "tls"})


def name_of_secret(secret: str, row: str) -> str:
    return f"{secret}.{row}"


def list_row_secrets(merged: Mapping[str, Any]) -> dict[str, str]:
    """Returns the locations of the secrets that have placeholders, by name."""
    secrets = merged.get("secrets")
    named = secrets.items() if isinstance(secrets, Mapping) else ()
    return {name: location for name, location in named if isinstance(location, str) and FIELD.search(location)}


def check_locations(secrets: Mapping[str, str], diagnostics: Diagnostics) -> None:
    """Reports the locations that two rows could fill alike."""
    for name, location in secrets.items():
        fields = list(FIELD.finditer(location))
        between = [location[one.end() : other.start()] for one, other in pairwise(fields)]
        if "name" not in {field[1] for field in fields}:
            fault = "its location lacks ${name}, so an editor could pick the secret of another row"
        elif not all(re.search("[@/#]", text) for text in between):
            fault = "its location has no @ or / between two columns, so two rows could fill it alike"
        elif not re.match(r"[\w-]+:", location):
            fault = "a column cannot choose the kind of its location"
        else:
            continue
        hint = 'write a location such as "file:secrets/partners/${name}@${host}"'
        diagnostics.add(("secrets", name), "E279", f'secret "{name}": {fault}', hint)


def with_own_secrets(value: Any, secrets: Mapping[str, str], row: str) -> Any:
    """Returns the values of a template, in which each reference to one of `secrets` names that of the row."""

    def rename(found: re.Match[str]) -> str:
        name = found["braced"] or found["bare"]
        return found[0].replace(f":{name}", f":{name_of_secret(name, row)}") if name in secrets else found[0]

    match value:
        case str():
            return REFERENCE.sub(rename, value)
        case Mapping():
            return {key: with_own_secrets(item, secrets, row) for key, item in value.items()}
        case list():
            return [with_own_secrets(item, secrets, row) for item in value]
        case _:
            return value


def check_row_secrets(config: Config, components: ComponentNames, diagnostics: Diagnostics) -> None:
    """Reports each secret that an editor could send to another server, or take from another row."""
    if not config.rows:
        return
    _check_shared_locations(config, diagnostics)
    for name in config.lending_targets & config.rows.keys():
        message = f'a target is like "{name}", so it would follow the cells of this row with its own secrets'
        report_cell(config.rows[name], "name", message, "choose another name, or remove that like", diagnostics)
    values: Any = config.raw_values
    gaps_of_templates = {name: list_gaps(spec.parts) for name, spec in config.row_templates.items()}
    for row in config.rows.values():
        for place, gaps in _list_users(config, row, gaps_of_templates[row.template]).items():
            section = reduce(getitem, place, values)
            adapters = _list_adapters(place, section, components)
            servers = [gap for gap in gaps if _decides_server(gap, row, adapters, config)]
            for key, secret in _list_sent(config, section, adapters):
                columns = {gap.column for gap in servers if key != "proxy_login" or gap.key == "proxy"}
                _check_sent(row, (*place, key), secret, columns, diagnostics)


def _check_shared_locations(config: Config, diagnostics: Diagnostics) -> None:
    owners = {secret: row for row in config.rows.values() for secret in row.secrets}
    first: dict[str, str] = {}
    for secret in sorted(config.secrets, key=owners.__contains__):
        kind, _, path = config.secrets[secret].partition(":")
        other = first.setdefault(f"{kind}:{config.folder.absolute() / path}", secret)
        if secret in owners and owners.get(other) is not owners[secret]:
            message = f'this row would get the secret "{other}"'
            report_cell(owners[secret], "name", message, "choose another name", diagnostics)


def _list_users(config: Config, row: RowSpec, gaps: list[Gap]) -> dict[Place, list[Gap]]:
    """Returns the placeholders that shape each source, target and step of a row, and each use of its connection."""
    users: dict[Place, list[Gap]] = {}
    for gap in gaps:
        kind, *inner = gap.path
        if kind == CONNECTION:
            continue
        if "do" in inner[:-2]:
            length = max(at for at, part in enumerate(inner[:-2]) if part == "do") + 2
        elif kind == "target":
            length = 0
        elif inner[0] == "from" and len(inner) > 1:
            length = 2 if isinstance(inner[1], int) else 1
        else:
            continue
        users.setdefault((kind, row.name, *inner[:length]), []).append(gap)
    uses = config.connections[row.name].uses if CONNECTION in row.kinds else ()
    for use in uses:
        users.setdefault(use, []).extend(gap for gap in gaps if gap.path[0] == CONNECTION)
    return users


def _list_adapters(place: Place, section: Mapping[str, Any], components: ComponentNames) -> list[Component[Any]]:
    """Returns the adapter that a source or target names. A step has none."""
    kind = "source" if place[0] == "route" else "target"
    found = [] if "do" in place[2:] else find_adapters(section, components)
    return [item for item in found if item.kind == kind and item.name in section]


def _decides_server(gap: Gap, row: RowSpec, adapters: list[Component[Any]], config: Config) -> bool:
    """Whether a cell can change the server that a component connects to."""
    if "://" in gap.before:
        scheme, _, authority = gap.before.rpartition("://")
        after = re.split("[/?#]", gap.text.rpartition(f"${{{gap.column}}}")[2])[0]
        is_web = scheme.endswith(("http", "https"))
        if not is_web and re.search("[?;=]", authority):  # a setting of a driver may name a server
            return True
        return not re.search("[/?#]", authority) and ("@" not in after or gap.text.count(f"${{{gap.column}}}") > 1)
    if gap.key in _SERVER_KEYS or "://" in str(fill_placeholders(gap.text, row.values)):
        return True
    if any(adapter.calls is None or not adapter.trusted for adapter in adapters[:1]):  # its server is unknown
        return gap.column != "name" or not adapters[0].trusted
    own_keys = {adapter.address_option or adapter.name for adapter in adapters}
    return gap.key in own_keys or (gap.path[0] == CONNECTION and gap.key == config.connections[row.name].adapter)


def _list_sent(config: Config, section: Mapping[str, Any], adapters: list[Component[Any]]) -> Iterator[tuple[str, str]]:
    """Yields each secret or login that a section gives to its server, with its key."""
    unsent = _UNSENT_KEYS.union(*(adapter.private_keys for adapter in adapters))
    for path, value in leaves(section):
        key = str(path[0])
        if key not in unsent:
            yield from ((key, name) for name in sorted(list_secret_names([value])))
        if path[-1] == "auth" and key != "do" and value in config.auth and not config.auth[value].checks_callers:
            yield key, f"of auth {value}"


def _check_sent(row: RowSpec, place: Place, secret: str, columns: set[str], diagnostics: Diagnostics) -> None:
    in_location = set(FIELD.findall(row.secrets.get(secret, "")))
    if columns <= in_location:
        return
    shown = secret.removesuffix(f".{row.name}") if secret in row.secrets else secret
    needed = "@".join(f"${{{column}}}" for column in ["name", *sorted(columns - {"name"})])
    message = (
        f"{message_prefix(place)}an editor could send the secret {shown} to another server, "
        f"by changing the column {', '.join(sorted(columns - in_location))}"
    )
    hint = f'give each row its own secret, with a location such as "file:secrets/partners/{needed}"'
    diagnostics.add(place, "E279", message, hint)
