"""Caches stay within their bytes, however large a sender or a table makes their entries."""

import json
import tracemalloc
from collections.abc import Callable

import pytest
from esb_plugins.adapters.http.serving.route_handler import form_type
from esb_plugins.formats.avro.schemas import parse_schema
from msgspec import Struct

from esb.engine.staged import parallel_requests
from esb.engine.staged.parallel_requests import ReplyCache
from esb.expressions.library.pattern_functions import parse_replacement
from esb.message.bodies.content_type import ContentType
from esb.message.caches import MAX_FUNCTION_CACHE_BYTES, SizedCache, measure_bytes, sized_cache
from esb.plugin.remote_steps import Answer

LARGE = "x" * 100_000


class Holder(Struct):
    value: object


def make_closure(value: str) -> Callable[[], str]:
    return lambda: value


@pytest.mark.parametrize(
    "value",
    [LARGE, [LARGE, LARGE], {LARGE: 1}, Holder({"a": (LARGE,)}), make_closure(LARGE), compile(repr(LARGE), "", "eval")],
    ids=lambda value: type(value).__name__,
)
def test_a_text_is_measured_once_wherever_it_is(value: object) -> None:
    assert len(LARGE) < measure_bytes(value) < len(LARGE) + 2000


def test_measuring_stops_at_its_limit() -> None:
    assert 5000 < measure_bytes([str(number) * 1000 for number in range(100)], 5000) < 10_000


def test_the_entry_that_was_unused_for_the_longest_time_makes_room() -> None:
    cache: SizedCache[str, int] = SizedCache(max_entries=10, max_bytes=100)
    cache.put("a", 1, 40)
    cache.put("b", 2, 40)
    cache.put("b", 3, 40)
    assert cache.get("a") == 1
    cache.put("c", 4, 40)
    assert [cache.get(key) for key in "abc"] == [1, None, 4]


def test_an_entry_that_is_too_large_stays_only_until_the_next_one() -> None:
    cache: SizedCache[str, str] = SizedCache(max_entries=10, max_bytes=1000)
    cache.put("large", LARGE)
    assert cache.get("large") == LARGE
    cache.put("small", "")
    assert (cache.get("large"), len(cache)) == (None, 1)


def test_a_function_is_called_again_only_when_its_results_have_filled_the_cache() -> None:
    calls = []

    @sized_cache(100, max_bytes=250_000)
    def repeat(letter: str) -> str:
        calls.append(letter)
        return letter * 100_000

    assert [repeat(letter)[0] for letter in "ababcca"] == list("ababcca")
    assert calls == list("abca")


@pytest.mark.parametrize(
    "use",
    [ContentType.parse, form_type, lambda text: parse_replacement(text, "a")],
    ids=["content type", "form type", "replacement"],
)
def test_large_texts_of_messages_do_not_pile_up(use: Callable[[str], object]) -> None:
    use("")
    tracemalloc.start()
    try:
        for number in range(50):
            use(f"{number}{LARGE}")
        kept_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert kept_bytes < MAX_FUNCTION_CACHE_BYTES + len(LARGE)


def test_large_schemas_of_avro_files_do_not_pile_up() -> None:
    for number in range(30):
        parse_schema(json.dumps({"type": "fixed", "name": f"n{number}", "size": 1, "doc": LARGE * 9}).encode())
    assert parse_schema.cache_info().currsize < 20


def list_cached(cache: ReplyCache, keys: str, now: float) -> str:
    return "".join(key for key in keys if cache.get(key, lambda _: 600, now))


def test_replies_are_bounded_in_bytes_with_their_headers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parallel_requests, "MAX_REPLY_CACHE_BYTES", 250_000)
    cache = ReplyCache()
    for key in "abc":
        cache.put(key, "crm", Answer(status=200, headers={"link": LARGE}), now=0, reuse_s=600)
    assert list_cached(cache, "abc", now=1) == "bc"


def test_the_full_number_of_ordinary_replies_fits() -> None:
    answer = Answer(status=200, body=b"x" * 5000, media_type="application/json", about=b"f" * 32, headers={"a": "b"})
    size = measure_bytes(("k" * 64, (0.0, answer, "crm")))
    assert size * parallel_requests.MAX_CACHED_REPLIES <= parallel_requests.MAX_REPLY_CACHE_BYTES


def test_a_reply_is_removed_when_it_is_too_old_for_every_step() -> None:
    cache = ReplyCache()
    cache.put("a", "crm", Answer(status=200), now=0, reuse_s=600)
    cache.put("b", "crm", Answer(status=200), now=100, reuse_s=60)
    cache.put("c", "crm", Answer(status=200), now=650, reuse_s=60)
    assert list_cached(cache, "ab", now=100) == "b"
