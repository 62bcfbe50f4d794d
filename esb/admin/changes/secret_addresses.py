"""Remembers which address each secret was written for, so that a rollback sends none to another address.

A configuration names only the place of a secret, and that file may have been overwritten since. So each start and
change records a fingerprint of the value that it gives to each address.
"""

import asyncio
import hashlib
import sqlite3
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.changes.kept_access import keep_access, list_guarding_secrets
from esb.admin.changes.new_routes import read_login_uses
from esb.admin.monitoring.traffic_meter import TrafficMeter
from esb.config.lint.remotes import LoginUse
from esb.config.model import Config
from esb.engine.bus import Bus
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.store import Store
from esb.errors import Problem, SecretMissing, StoreError
from esb.groups import first_of_each
from esb.plugin.registry import Registry
from esb.redaction import Secrets

FINGERPRINT_BYTES: Final = 3
"""A fingerprint is short, so that a copy of the store cannot confirm a guessed password among millions."""
FINGERPRINT_ROUNDS: Final = 200

_RECORD: Final = ("table", "secrets")
_ROLLBACK_HINT: Final = (
    "pause what uses the secret, put the earlier value back into {place}, roll back, and resume. Without the pause, "
    "the present address would get the earlier value. "
    "If the present value is right, write the earlier address into the file, and apply it"
)
_START_HINT: Final = (
    "put the earlier value back into {place}. If the present value is right, start with a valid configuration on disk"
)


class SecretHistory(Struct, frozen=True):
    """The uses of one place of a secret, such as `file:secrets/erp`."""

    addresses: frozenset[str] = frozenset()
    """The addresses that got the secret in the last configuration that used it."""
    fingerprints: Mapping[str, bytes] = {}
    """For each address that has ever got it, the fingerprint of its value at the last start or change."""
    rotated: Mapping[str, bytes] = {}
    """For each address, the fingerprint of the last value with which it has worked while the bus was running."""


Histories = dict[str, SecretHistory]
"""The histories by the places of their secrets."""


async def record_addresses(store: Store, config: Config, registry: Registry) -> None:
    """Records the addresses to which a configuration gives its secrets, with their present values."""
    present = await _observe(config, await _read_secret_uses(config, registry))
    if present:
        await store.write(partial(_save, present=present))


class RotatedSecrets:
    """Records the new values that a running bus has used, so that a rotation is not taken for another provider."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._recorded: dict[str, str] = {}

    async def record(self) -> None:
        """Records the values in use for their addresses. An address that fails may have refused its value."""
        bus = self._bus
        config = bus.config
        in_use = bus.services.secrets.take_used()
        values = {name: value for name, value in in_use.items() if self._recorded.get(name) != value}
        if not values:
            return
        uses = [use for use in await _read_secret_uses(config, bus.registry) if use.name in values]
        failing = {use.name for use in uses if self._is_failing(use)}
        working = [(config.secrets[use.name], use.address, values[use.name]) for use in uses if use.name not in failing]
        if working:
            rotated = await asyncio.to_thread(_fingerprint_each, working)
            await bus.store.write(partial(_save_rotated, rotated=rotated))
        self._recorded |= {name: value for name, value in values.items() if name not in failing}

    def _is_failing(self, use: LoginUse) -> bool:
        """Whether the section that uses a secret fails. The provider of a login fails through any of the targets."""
        section, name = use.place
        if section == "auth":
            return bool(self._bus.parts[TrafficMeter].failing_since)
        health = self._bus.services.healths.get(f"{section}.{name}")
        is_down = health is not None and health.state != "up"
        return is_down or (section == "target" and name in self._bus.parts[TrafficMeter].failing_since)


async def merge_access(
    running: tuple[Config, Registry], earlier: tuple[Config, Registry], restore: Collection[str] = ()
) -> tuple[Config, list[str]]:
    """Gives an earlier configuration the present users, keys and limits of access.

    Returns the result of `keep_access`. The location of a secret goes back together with its host.
    """
    config, kept = await asyncio.to_thread(keep_access, running[0], *earlier, restore)
    with_host = set(await _find_moved_with_host(running, earlier)).intersection(kept)
    if not with_host:
        return config, kept
    return await asyncio.to_thread(keep_access, running[0], *earlier, with_host.union(restore))


async def _find_moved_with_host(running: tuple[Config, Registry], earlier: tuple[Config, Registry]) -> list[str]:
    """Returns the settings `secrets.NAME` whose location has changed, together with all addresses that get it."""
    present = running[0].secrets
    moved = [name for name, place in earlier[0].secrets.items() if present.get(name, place) != place]
    if not moved:
        return []
    addresses = _group_addresses(running[0], await _read_secret_uses(*running))
    earlier_addresses = _group_addresses(earlier[0], await _read_secret_uses(*earlier))
    guarding = list_guarding_secrets(earlier[0])
    found = []
    for name in moved:
        new = addresses.get(present[name])
        old = earlier_addresses.get(earlier[0].secrets[name])
        if new and old and new.isdisjoint(old) and name not in guarding:
            found.append(f"secrets.{name}")
    return found


async def find_misdirected(
    store: Store,
    running: tuple[Config, Registry],
    earlier: Config,
    result: tuple[Config, Registry],
    kept: Collection[str],
) -> list[Problem]:
    """Returns an error for each secret that a rollback would send to an address for which it was not written.

    `result` is the `earlier` configuration with the present values of the settings in `kept`. A secret may go to
    an address that was the last to get it, whatever its value is, or to one that has got this value before.
    """
    config, registry = result
    uses = await _read_secret_uses(config, registry)
    if not uses:
        return []
    histories = await store.query(_read)
    written = _group_addresses(earlier, await _read_secret_uses(earlier, registry))
    recorded = {place: item.addresses for place, item in histories.items()}
    in_use = _group_addresses(running[0], await _read_secret_uses(*running))
    last_addresses = written | recorded | in_use
    moved = [use for use in uses if use.address not in last_addresses.get(config.secrets[use.name], ())]
    present = await _observe(config, moved)
    misdirected = [use for use in moved if not _has_got(histories, use.address, present[config.secrets[use.name]])]
    return [
        _describe(use, config, kept, _ROLLBACK_HINT)
        for use in first_of_each(misdirected, lambda use: (use.place, use.name))
    ]


async def find_overwritten(
    last_good: tuple[Config, Registry], on_disk: tuple[Config, Registry] | None
) -> list[Problem]:
    """Returns an error for each secret of the last good configuration that may have been overwritten for another
    address. `on_disk` is the configuration that the start leaves aside, or None if it cannot be loaded.
    """
    config, registry = last_good
    uses = await _read_secret_uses(config, registry)
    if on_disk is not None:
        meant = _group_addresses(on_disk[0], await _read_secret_uses(*on_disk))
        uses = [use for use in uses if use.address not in meant.get(config.secrets[use.name], {use.address})]
    present = await _observe(config, uses)
    stores = _read_stores(config) if uses else []
    overwritten = [use for use in uses if _is_new(stores, use.address, present[config.secrets[use.name]])]
    named = first_of_each(overwritten, lambda use: (use.place, use.name))
    return [_describe(use, config, kept=(), hint=_START_HINT) for use in named]


def _read_stores(config: Config) -> list[Histories]:
    """Reads the histories of each worker. A store that cannot be read is left to the start, which reports it."""
    found = []
    for store in find_stores(config.data_folder).values():
        with suppress(StoreError):
            found.append(query_store(store, _read))
    return found


def _is_new(stores: Sequence[Histories], address: str, secret: SecretHistory) -> bool:
    """Whether the present value of a secret is new to an address, which has only got other values so far."""
    is_known = any(address in item.fingerprints for histories in stores for item in histories.values())
    is_readable = address in secret.fingerprints
    return is_known and is_readable and not any(_has_got(histories, address, secret) for histories in stores)


def _has_got(histories: Histories, address: str, secret: SecretHistory) -> bool:
    """Whether an address has got the present value of a secret before, from any place."""
    fingerprint = secret.fingerprints.get(address)
    known = {values.get(address) for item in histories.values() for values in (item.fingerprints, item.rotated)}
    return fingerprint is not None and fingerprint in known


def _describe(use: LoginUse, config: Config, kept: Collection[str], hint: str) -> Problem:
    section = " ".join(map(str, use.place))
    message = (
        f"{section} would send the secret {use.name} to {use.server}, "
        "but its present value is not known to belong there"
    )
    own_settings = (f"secrets.{use.name}", *(f"auth.{name}" for name in use.logins))
    own_prefix = ".".join(map(str, use.place)) + "."
    options = " ".join(f"--restore {name}" for name in kept if name in own_settings or name.startswith(own_prefix))
    if options:
        return Problem("S984", message, f"to go back to the earlier secret too, add {options}")
    return Problem("S984", message, hint.format(place=config.secrets[use.name]))


async def _read_secret_uses(config: Config, registry: Registry) -> list[LoginUse]:
    uses = await read_login_uses(config, registry)
    return [use for use in uses if use.kind == "secrets" and use.name in config.secrets]


def _group_addresses(config: Config, uses: Sequence[LoginUse]) -> dict[str, frozenset[str]]:
    """Returns the addresses that get each secret, by the place of the secret."""
    found: dict[str, frozenset[str]] = {}
    for use in uses:
        place = config.secrets[use.name]
        found[str(place)] = found.get(place, frozenset()) | {use.address}
    return found


async def _observe(config: Config, uses: Sequence[LoginUse]) -> Histories:
    """Reads the secrets of these uses, and returns a history for each.

    Each history has only the present addresses and fingerprints.
    """
    names = {place: name for name, place in config.secrets.items()}
    secrets = Secrets(config.secrets, config.folder)

    def observe() -> Histories:
        return {
            place: SecretHistory(addresses, _take_fingerprints(secrets, names[place], addresses))
            for place, addresses in _group_addresses(config, uses).items()
        }

    return await asyncio.to_thread(observe) if uses else {}


def _take_fingerprints(secrets: Secrets, name: str, addresses: Collection[str]) -> dict[str, bytes]:
    """Returns the fingerprint of a secret for each address. A secret that cannot be read has none."""
    with suppress(SecretMissing):
        value = secrets.read(name)
        return {address: _fingerprint(value, address) for address in addresses}
    return {}


def _fingerprint_each(uses: Sequence[tuple[str, str, str]]) -> list[tuple[str, str, bytes]]:
    """Replaces the value in each triple of place, address and value by its fingerprint."""
    return [(str(place), address, _fingerprint(value, address)) for place, address, value in uses]


def _fingerprint(value: str, address: str) -> bytes:
    secret = value.encode(errors="surrogateescape")
    return hashlib.pbkdf2_hmac("sha256", secret, address.encode(), FINGERPRINT_ROUNDS, FINGERPRINT_BYTES)


def _read(db: sqlite3.Connection) -> Histories:
    found = cursor_table.read(db, *_RECORD)
    return {} if found is None else msgspec.msgpack.decode(found, type=Histories)


def _save(transaction: Transaction, present: Histories) -> None:
    histories = _read(transaction.db)
    for place, secret in present.items():
        former = histories.get(place, SecretHistory())
        fingerprints = {**former.fingerprints, **secret.fingerprints}
        histories[place] = SecretHistory(secret.addresses, fingerprints, former.rotated)
    cursor_table.save(transaction.db, *_RECORD, msgspec.msgpack.encode(histories))


def _save_rotated(transaction: Transaction, rotated: Sequence[tuple[str, str, bytes]]) -> None:
    histories = _read(transaction.db)
    for place, address, fingerprint in rotated:
        former = histories.get(place, SecretHistory())
        histories[place] = replace(former, rotated={**former.rotated, address: fingerprint})
    cursor_table.save(transaction.db, *_RECORD, msgspec.msgpack.encode(histories))
