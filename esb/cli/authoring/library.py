"""`esb library`: lists, compares and copies shared files."""

import difflib
import os
from collections.abc import Sequence
from pathlib import Path

import click

from esb.cli.options import config_option, table_options
from esb.cli.output import CommandError, as_command_errors, format_next, print_response, print_table
from esb.cli.terminal import print_line, print_lines, print_text
from esb.config.file_paths import find_config, plugins_folder
from esb.config.locations import library_folders
from esb.config.sections.files.shared_library import SharedFile, SharedLibrary

_NAMES = click.argument("names", metavar="[NAME]...", nargs=-1)


@click.group(epilog="Example: esb library list")
def library() -> None:
    """Copy templates, maps, steps, contracts and plugins that several configurations share, from the folders of `[bus]
    library`.

    The copies are beside the configuration and are part of its hash. They change only with `esb library update`."""


def _read_items(file: Path | None, names: Sequence[str]) -> tuple[SharedLibrary, list[SharedFile]]:
    """Opens the shared library, and returns it with the files that match these names or patterns.

    This also works for a configuration that is invalid because these files are missing.
    """
    with as_command_errors():
        path = find_config(file, os.environ)
        folders = library_folders(path)
        if not folders:
            raise CommandError(f'{path} names no shared folder. Write [bus] library = ["/srv/esb-library"]', 2)
        for folder in folders:
            if not folder.is_dir():
                raise CommandError(f"there is no folder {folder}, which [bus] library names", 2)
        shared = SharedLibrary(path, folders, plugins_folder(path))
        items = shared.list_files(names)
    if names and not items:
        raise CommandError(f"there is no {' and no '.join(names)}. To see the shared files, type: esb library list", 2)
    return shared, items


@library.command("list", epilog="Example: esb library list; esb library list 'contracts/*'")
@_NAMES
@config_option
@table_options
def list_items(names: Sequence[str], file: Path | None, as_json: bool) -> None:
    """List the content of the shared folders with its version, and whether the copy of this configuration is equal."""
    _, items = _read_items(file, names)
    rows = [{"name": item.name, "version": item.version, "state": item.state} for item in items]
    print_response(
        rows, as_json, lambda found: print_table([list(row.values()) for row in found], ["name", "version", "copy"])
    )


@library.command("diff", epilog="Example: esb library diff; esb library diff maps/order.xsl")
@_NAMES
@config_option
def diff_items(names: Sequence[str], file: Path | None) -> None:
    """Show what an update would change in the copies, line by line."""
    for item in _read_items(file, names)[1]:
        if item.shared is not None and item.state != "same" and (names or item.state != "not taken"):
            before = item.copy.read_text("utf-8", "replace") if item.copy.is_file() else ""
            after = item.shared.read_text("utf-8", "replace")
            lines = difflib.unified_diff(
                before.splitlines(), after.splitlines(), str(item.copy), str(item.shared), lineterm=""
            )
            print_text("\n".join(lines))


@library.command("update", epilog="Example: esb library update; esb library update partner.toml 'contracts/*'")
@_NAMES
@config_option
def update(names: Sequence[str], file: Path | None) -> None:
    """Update the copies of shared files that have changed. With a NAME, also copy that file for the first time.

    A copy that you have changed is not replaced. To replace it, delete it first.
    """
    shared, items = _read_items(file, names)
    outdated = [item for item in items if item.state == "changed there" or (names and item.state == "not taken")]
    shared.copy_files(outdated)
    print_lines(f"{item.copy} {item.version}".rstrip() for item in outdated)
    changed_here = [item for item in items if item.state.startswith("changed here")]
    for item in changed_here:
        print_line(
            f"{item.copy} has changes of its own and is not replaced. To see them, type: esb library diff {item.name}",
            err=True,
        )
    if outdated:
        print_line(format_next("esb check"), err=True)
    if names and changed_here:
        raise SystemExit(1)
