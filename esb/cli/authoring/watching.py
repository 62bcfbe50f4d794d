"""`--watch`: repeats a command after each save of the configuration or of a sample."""

import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from esb.cli.output import CommandError
from esb.cli.terminal import print_line
from esb.config.locations import list_config_files
from esb.errors import EsbError, describe

POLL_S: Final = 0.2
"""The time between two checks. The files must also stay unchanged this long: an editor may still write them."""

FileStates = dict[Path, tuple[int, int, int]]


def repeat_on_save(show: Callable[[], object], config_file: Path, sample: Path) -> None:
    """Calls `show` now and after each save, until Ctrl+C. An error is printed, and the next save is awaited."""
    with suppress(KeyboardInterrupt):
        states = _read_states(config_file, sample)
        while True:
            if sys.stdout.isatty():
                click.clear()
            _show_once(show)
            print_line(f"-- {time.strftime('%H:%M:%S')} waiting for the next save; Ctrl+C ends this", err=True)
            states = _wait_for_save(states, config_file, sample)


def _show_once(show: Callable[[], object]) -> None:
    try:
        with click.Context(click.get_current_context().command):  # ends the egress rules of this configuration
            show()
    except CommandError as error:
        error.show()
    except BrokenPipeError:
        raise
    except (EsbError, OSError) as error:
        print_line(describe(error), err=True)


def _wait_for_save(shown: FileStates, config_file: Path, sample: Path) -> FileStates:
    previous = shown
    while True:
        time.sleep(POLL_S)
        states = _read_states(config_file, sample)
        if states == previous != shown:
            return states
        previous = states


def _read_states(config_file: Path, sample: Path) -> FileStates:
    """Returns the time, size and inode of the sample and of each configuration file.

    The files are listed each time, since a save can add one. A file that an editor is replacing may be missing.
    """
    states: FileStates = {}
    with suppress(EsbError, OSError):
        for path in (sample, *list_config_files(config_file)):
            with suppress(OSError):
                found = path.stat()
                states[path] = found.st_mtime_ns, found.st_size, found.st_ino
    return states
