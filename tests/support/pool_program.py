"""A program for the processes of a pool: each question is a function to call."""

from contextlib import asynccontextmanager

PROGRAM = "support.pool_program:open_handler"


@asynccontextmanager
async def open_handler(load):
    loaded = load()
    yield lambda question: loaded if question is None else question()
