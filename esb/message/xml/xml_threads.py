"""Makes it safe to compile XML Schemas while other threads use lxml."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from io import BytesIO
from threading import Event
from typing import Any

lazy from lxml import etree


@cache
def prepare_lxml() -> None:
    """Works around a race in lxml by which a schema loses its includes and imports while another thread parses.

    Call it when a module that uses lxml is imported.

    libxml2 has one loader of files for the whole process. lxml sets its own while it parses, and afterwards puts back
    the one that it found: a thread that ends thus takes the resolvers away from a thread that compiles a schema. Here
    two parsers overlap, so that the second puts back the loader of lxml, which then stays.
    """
    parse: Any = etree.parse  # the stubs ask for a whole file object
    first_reads = Event()
    second_reads = Event()

    def in_first() -> None:
        first_reads.set()
        second_reads.wait()

    def in_second() -> None:
        second_reads.set()
        first.result()

    with ThreadPoolExecutor(1) as pool:
        first = pool.submit(parse, _Document(in_first))
        first.add_done_callback(lambda _: first_reads.set())
        try:
            first_reads.wait()
            schema = parse(_Document(in_second))
        finally:
            second_reads.set()
    etree.XMLSchema(schema)  # the first schema makes the built-in types, without a lock


class _Document:
    """A file object with an empty XML Schema, by which `prepare_lxml` makes the parsing in two threads overlap.

    It calls `before_reading` at each read.
    """

    def __init__(self, before_reading: Callable[[], None]) -> None:
        self._before_reading = before_reading
        self._content = BytesIO(b'<schema xmlns="http://www.w3.org/2001/XMLSchema"/>')

    def read(self, size: int) -> bytes:
        self._before_reading()
        return self._content.read(size)
