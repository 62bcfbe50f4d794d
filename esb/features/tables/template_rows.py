"""Guards and describes an edit of a table whose rows fill templates."""

import asyncio
from collections.abc import Iterator

from esb.admin.changes.removed_rows import REMOVAL_HINT, check_removed_rows, list_lone_parts
from esb.admin.changes.secret_addresses import record_addresses
from esb.admin.changes.secret_trial import require_readable_secrets
from esb.admin.changes.target_probe import probe_parts
from esb.admin.changes.trial_components import require_listed_hosts
from esb.admin.monitoring.adapter_certificates import describe_peer_certificates
from esb.config.model import Config
from esb.config.specs.components import ComponentSpec
from esb.config.tools.row_changes import compare_template_rows
from esb.engine.bus import Bus
from esb.errors import ConfigError, Problem, counted
from esb.features.tables.open_items import count_open_items
from esb.message.masking import Mask


async def require_safe_rows(bus: Bus, config: Config) -> None:
    """Raises ConfigError if a row could get messages of another, or names a host that `[bus] egress` does not allow.

    It reads no secret and connects to nobody, so a draft may be checked with it.
    """
    running = bus.config
    if not config.row_templates:
        return
    counts, silent = await count_open_items(bus)
    problems = [*check_removed_rows(running, config, counts), *_check_former_names(running, config)]
    if silent and list_lone_parts(running, config):
        message = f"no row can be removed while {' and '.join(silent)} cannot say which messages wait"
        problems.append(Problem("E278", message, REMOVAL_HINT))
    for part, name in list_lone_parts(config, running).items():
        if counts[part]:
            problem = Problem("E278", f'a former {part[0]} "{name}" has left messages', "choose another name")
            problems.append(config.locate((*config.rows[name].place, "name"), problem))
    if problems:
        raise ConfigError(problems)
    await require_listed_hosts(config, bus.registry)


def _check_former_names(running: Config, config: Config) -> Iterator[Problem]:
    """Yields an error for each new `was` that is not the present name of a row in the same lookup."""
    for name, row in config.rows.items():
        is_kept = name in running.rows and running.rows[name].was == row.was
        is_rename = row.was in running.rows and running.rows[row.was].lookup == row.lookup and name not in running.rows
        if row.was and not (is_kept or is_rename):
            hint = "fill it in together with the new name of a row, or leave it empty"
            yield config.locate((*row.place, "was"), Problem("E278", f'was: no row "{row.was}" is renamed', hint))


async def try_logins(bus: Bus, config: Config) -> list[str]:
    """Reads the secrets of changed rows, and tests their logins. Returns a warning for each login that stays untested.

    Raises ConfigError and TargetsUnreachable.
    """
    running = bus.config
    if not config.row_templates:
        return []
    await asyncio.to_thread(require_readable_secrets, running, config, "approve or apply the draft again")
    known = running.written.adapters
    fresh: list[tuple[str, str, ComponentSpec]] = []
    for name in (change.name for change in compare_template_rows(running, config) if change.after is not None):
        parts = [spec for spec in config.adapters if spec.place[1] == name and not config.rows[name].off]
        was_off = name in running.rows and running.rows[name].off
        old = [spec.options for spec in known if spec.place[1] == name and not was_off]
        changed = [spec for spec in parts if spec.options not in old or _list_new_locations(running, config, name)]
        fresh += [(f"{spec.place[0]} {name}", f"{spec.place[0]}.{name}", spec) for spec in changed]
    untested = await probe_parts(bus.services.for_config(config, bus.registry), fresh)
    await record_addresses(bus.store, config, bus.registry)
    return untested


def _list_new_locations(running: Config, config: Config, row: str) -> list[str]:
    """Returns the locations of a row's secrets that the running configuration does not have."""
    secrets = config.secrets
    return [secrets[name] for name in config.rows[row].secrets if running.secrets.get(name) != secrets[name]]


async def describe_rows(bus: Bus, config: Config) -> list[str]:
    """Returns one line for each changed row, such as "acme goes to X, was Y; 37 deliveries wait"."""
    running = bus.config
    counts, _ = await count_open_items(bus)
    owners = {(row.lookup, row.key): row.name for row in running.rows.values()}
    services = bus.services.for_config(config, bus.registry)
    lines = []
    for change in compare_template_rows(running, config):
        first = change.sides[0]
        last = change.sides[-1]
        texts = [f"{change.name} {change.describe(Mask(()))}"]
        old = await asyncio.to_thread(describe_peer_certificates, bus.services, first.name)
        new = await asyncio.to_thread(describe_peer_certificates, services, last.name)
        if new and new != old:
            texts.append(f"trusts {' and '.join(new)}" + (f", was {' and '.join(old)}" if old else ""))
        owner = owners.get((last.lookup, last.key), first.name)
        if owner != first.name:
            texts.append(f"takes the key {last.key} from {owner}")
        if count := counts["target", running.names.stored("target", first.name)]:
            texts.append(counted(count, "delivery waits", "deliveries wait"))
        locations = [] if change.after is None else _list_new_locations(running, config, change.name)
        if locations:
            texts.append(f"the approval needs the secret {', '.join(locations)}")
        lines.append("; ".join(texts))
    return lines
