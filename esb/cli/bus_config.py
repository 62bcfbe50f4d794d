"""Gives a command as much of the configuration as it needs to reach the bus, and reports errors in the files."""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import TypedDict

from esb.admin.api.addresses import DISK_PATH, admin_addresses
from esb.cli.connection import ApiError, BusConfig, NotConnected, request_address
from esb.cli.output import CommandError
from esb.cli.terminal import print_line, print_text
from esb.config.file_paths import (
    LAST_GOOD_FOLDER,
    current_environment,
    data_folder,
    describe_environment,
    find_config,
    overlay_path,
    read_bus_section,
    suggest_environment,
)
from esb.config.head import ConfigHead, equals_snapshot, is_host_and_port, read_config_head
from esb.errors import ConfigError, SecretMissing
lazy from esb.cli.config_files import load_config, load_last_good
lazy from esb.config.model import Config
lazy from esb.config.specs.bus import BusSettings


class WithEnvironment(TypedDict):
    """A response that names the environment of the bus."""

    environment: str


class DiskErrors(TypedDict, total=False):
    """The errors that a running bus has found in the configuration on disk, as `DiskCheck` responds."""

    is_checking: bool
    errors: list[str] | None
    folder: str


def find_bus(file: Path | None, *, wait_s: float = float("inf")) -> tuple[BusConfig, list[str]]:
    """Returns enough of the configuration to reach the bus, and the lines that were printed about its errors.

    If a running bus can say whether the files are valid, only their head is read, which is quick. Otherwise
    `load_reachable_config` loads them. After waiting `wait_s` for the bus to check changed files, the command goes on
    with the last valid head.
    """
    with suppress(ConfigError, OSError, SecretMissing, ValueError):
        if found := _ask_running(find_config(file, os.environ), wait_s):
            return found
    return load_reachable_config(file)


def _ask_running(file: Path, wait_s: float) -> tuple[ConfigHead, list[str]] | None:
    """Asks the running bus whether the files on disk are valid. Returns the settings by which to reach the bus, and the
    errors that were printed. Returns None if the whole configuration must be loaded.
    """
    snapshot = data_folder(file) / LAST_GOOD_FOLDER
    on_disk = read_config_head(file)
    if (head := on_disk or read_config_head(file, snapshot)) is None:
        return None
    try:
        response = _request_errors(head, wait_s)
    except NotConnected:
        return (head, []) if on_disk is not None and _names_other_address(head) else None
    errors = response.get("errors")
    if errors is None and not response.get("is_checking"):
        return (head, []) if equals_snapshot(file, current_environment(), snapshot) else None
    if errors == []:
        return head, []
    if (last_good := read_config_head(file, snapshot)) is None:
        return None
    if errors is None:
        return last_good, []
    typed_folder = str(file).removesuffix(file.name)
    return last_good, _print_errors("\n".join(errors).replace(response["folder"], typed_folder))


def _names_other_address(head: ConfigHead) -> bool:
    """Whether the bus may be at `[bus] admin`, on another machine or under another account. It cannot check these
    files, so an environment must name the address itself: with a mistyped key it would reach another bus."""
    environment = current_environment()
    is_named = not environment or "admin" in read_bus_section(overlay_path(head.file, environment))
    *sockets, address = admin_addresses(head)
    if not (is_named and sockets):
        return False
    if isinstance(address, Path):
        return True
    return is_host_and_port(address) and (head.bus.admin_tls is not None or _has_only_known_keys(head.file))


def _has_only_known_keys(file: Path) -> bool:
    """Whether `[bus]` has no unknown key. With a mistyped `admin_tls`, the command would send its key in plain text."""
    environment = current_environment()
    files = [file, overlay_path(file, environment)] if environment else [file]
    return all(key in BusSettings.__struct_fields__ for path in files for key in read_bus_section(path))


def _request_errors(head: ConfigHead, wait_s: float) -> DiskErrors:
    """Asks the bus for the errors in the files on disk, and waits up to `wait_s` for its check.

    The response is empty if the bus refuses the request.
    """
    deadline = time.monotonic() + wait_s
    request = {"file": os.fsencode(head.file.absolute()).decode(errors="replace"), "environment": current_environment()}
    while True:
        try:
            response: DiskErrors = request_address(head, admin_addresses(head)[0], "GET", DISK_PATH, request)
        except ApiError:
            return {}
        if not response.get("is_checking") or time.monotonic() >= deadline:
            return response


def load_reachable_config(file: Path | None) -> tuple[Config, list[str]]:
    """Loads the configuration on disk or, when that is invalid, the last one that ran, so that a running bus can still
    be reached. The second value has the lines that were printed about the errors."""
    try:
        return load_config(file)[0], []
    except CommandError as error:
        last_good = load_last_good(file)
        if last_good is None:
            raise
        return last_good[0], _print_errors(error.message)


def describe_other_environment(response: WithEnvironment) -> str:
    """Says that the bus runs with another environment than this command; "" if both agree."""
    typed = current_environment()
    running = response["environment"]
    if running == typed:
        return ""
    of_bus, of_command = map(describe_environment, (running, typed))
    return f"the bus runs with {of_bus}, but this command has {of_command}: {suggest_environment(running)}"


def describe_wrong_environment(response: WithEnvironment) -> str:
    """Says that the bus runs with another environment than the one that was typed. Returns "" if both agree or none was
    typed.

    This is for commands that read no files, and so need no `--env`.
    """
    return current_environment() and describe_other_environment(response)


def _print_errors(text: str) -> list[str]:
    print_text(text, err=True)
    print_line("the configuration on disk is invalid: the last valid one is used for this request", err=True)
    return text.splitlines()
