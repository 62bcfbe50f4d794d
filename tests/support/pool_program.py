"""A program for the processes of a pool: each question is a function to call."""

import sys
from contextlib import asynccontextmanager
from importlib import import_module
from pathlib import Path

PROGRAM = "support.pool_program:open_handler"


@asynccontextmanager
async def open_handler(load):
    loaded = load()
    yield lambda question: loaded if question is None else question()


def import_from(file):
    sys.path.append(str(file.parent))
    import_module(file.stem)


def is_alive(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False
