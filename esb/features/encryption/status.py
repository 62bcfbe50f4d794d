"""The problem `encryption` of the status. The bus stays ready."""

import asyncio
import tempfile
from pathlib import Path

from esb.admin.control_bus import ControlBus
from esb.admin.serializers import ProblemJson
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.config.store_key import store_cipher
from esb.engine.store.encryption.key_records import StoreKeys, read_keys
from esb.errors import SecretMissing
from esb.features.encryption.conversion import Conversion, describe_progress
from esb.message.cipher import Cipher


async def encryption_problems(control: ControlBus) -> list[ProblemJson]:
    """Lists the problems of the encryption: a running conversion, a secret that differs from the keys in use, and plain
    temporary files. An operator may remove an old key when the status has none of these.
    """
    running = None if control.bus is None else control.bus.store.cipher
    stored = await control.query(read_keys)  # once: a rotation between two reads would hide both reasons
    reasons = [
        await _describe_conversion(control) if stored.earlier else "",
        await asyncio.to_thread(_describe_secret, control.config, stored, running),
    ]
    problems: list[ProblemJson] = [
        {"component": "encryption", "state": "degraded", "reason": reason} for reason in reasons if reason
    ]
    if running is not None:
        reason = _describe_temporary_files(control.config)
        if reason:
            problems.append({"component": "encryption.temporary", "state": "degraded", "reason": reason})
    return problems


async def _describe_conversion(control: ControlBus) -> str:
    conversion = None if control.bus is None else control.bus.parts.find(Conversion)
    reason = await control.query(describe_progress, "" if conversion is None else conversion.activity)
    return (
        f"{reason}. The conversion waits: {conversion.error}" if reason and conversion and conversion.error else reason
    )


def _describe_secret(config: Config, stored: StoreKeys, running: Cipher | None) -> str:
    """How the secret, as it is now, differs from the keys in use. `running` is None for a stopped bus."""
    try:
        wanted = store_cipher(config)
    except SecretMissing as error:
        return f"the next start will fail: {error}"
    if missing := stored.missing_in(wanted.keys):
        return (
            f"the next start will fail: the store needs the key {' and the key '.join(missing)}, which the secret of"
            " [bus] encrypt no longer has. Put it back, on a line behind the new one"
        )
    action = "start the bus" if running is None else "wait until the bus has taken it"
    if wanted.key_id != stored.current:
        needed = " and the key ".join(stored.needed)
        keep = f", and keep the key {needed} until the store is converted" if needed else ""
        return f"the key {wanted.key_id} is not in use yet: {action}{keep}"
    added = [key.id for key in wanted.keys.all if running is not None and running.keys.find(key.id) is None]
    return f"the key {' and the key '.join(added)} is not in use yet: {action}" if added else ""


def _describe_temporary_files(config: Config) -> str:
    try:
        folder = Path(tempfile.gettempdir()).resolve()
    except FileNotFoundError:  # no folder can be written
        return ""
    if not folder.is_relative_to(bus_data_folder(config.data_folder).resolve()):
        return ""
    return (
        f"temporary files are not encrypted, and their folder {folder} is in the data folder. "
        "Set TMPDIR to another folder"
    )
