"""No parser and no stylesheet of lxml is used by two threads."""

import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from esb_plugins.formats.xml.parser import Parser, TransformPool


def test_each_thread_parses_with_a_parser_of_its_own() -> None:
    parser = Parser()

    def used() -> Any:
        return parser.parse(b"<a/>").getroottree().parser

    with ThreadPoolExecutor(1) as thread:
        assert used() is used()
        assert thread.submit(used).result() is not used()


def test_calls_at_the_same_time_get_copies_of_a_stylesheet_from_threads_that_have_ended() -> None:
    both_run = threading.Barrier(2, timeout=30)

    def compile_stylesheet() -> Any:
        compiler = threading.current_thread()
        return lambda _: (both_run.wait(), compiler)[1]

    transform = TransformPool(compile_stylesheet)
    with ThreadPoolExecutor(2) as threads:
        compilers = set(threads.map(transform, "abcd"))
    assert len(compilers) == 2
    assert not any(thread.is_alive() for thread in compilers)
