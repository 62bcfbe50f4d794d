"""`esb fmt`: formats the configuration files."""

import os
from pathlib import Path

import click

from esb.cli.options import config_option
from esb.cli.output import as_command_errors
from esb.cli.terminal import print_line
from esb.config.durable_write import write_whole
from esb.config.file_paths import find_config
from esb.config.sections.files.config_files import ConfigFiles
from esb.config.toml.diagnostics import Diagnostics, SourceMap
from esb.config.toml.formatter import format_toml


@click.command(epilog="Example: esb fmt; esb fmt --check")
@config_option
@click.option("--check", "only", is_flag=True, help="Change nothing; exit with 1 when a file is not formatted.")
def fmt(file: Path | None, only: bool) -> None:
    """Format the configuration and the files that it includes: spacing, indentation, blank lines.

    Comments, order and meaning do not change. Prints the name of each changed file."""
    with as_command_errors():
        changed = _reformat(find_config(file, os.environ))
    for path, text in changed.items():
        print_line(str(path))
        if not only:
            write_whole(path.resolve(), text)
    if only and changed:
        raise SystemExit(1)


def _reformat(file: Path) -> dict[Path, str]:
    """The new text of each file whose format changes."""
    files = ConfigFiles(file, Diagnostics(SourceMap()), {})
    files.merge()
    texts = {files.path_of(name): (text, format_toml(text, name)) for name, text in files.texts.items()}
    return {path: new for path, (old, new) in texts.items() if new != old}
