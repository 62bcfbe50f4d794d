"""YAML 1.2 as data: no guessed types, no tags, no bombs."""

from decimal import Decimal
from typing import Any

import pytest
import yaml
from esb_plugins.formats.yaml import esb_codecs
from hypothesis import given, settings
from hypothesis import strategies as st
from support.open_codecs import Feed, cut, opened

from esb import DecodeError

[YAML] = esb_codecs()
texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=12) | st.sampled_from(
    ["no", "on", "Y", "007", "1e5", "0o17", "12:30", "2026-03-01", "1_000", "=", "<<", "~", "null", " a", "- a", "#"]
)
decimals = st.decimals(-(10**20), 10**20, places=3)
leaves = st.none() | st.booleans() | st.integers() | decimals | texts
trees = st.recursive(leaves, lambda inner: st.lists(inner, max_size=4) | st.dictionaries(texts, inner, max_size=4))


@pytest.mark.slow
@given(trees)
def test_what_is_written_is_read_as_the_same_tree(tree: Any) -> None:
    codec = opened(YAML)
    written = codec.encode(tree)
    assert codec.decode(written).tree == tree
    assert codec.encode(codec.decode(written).tree) == written


@pytest.mark.slow
@given(st.dictionaries(texts, texts | st.booleans() | st.none() | st.integers(), max_size=4))
def test_a_reader_of_yaml_1_1_reads_what_is_written_alike(tree: dict[str, Any]) -> None:
    assert yaml.safe_load(opened(YAML).encode(tree)) == tree


@pytest.mark.slow
@given(st.lists(trees, min_size=1, max_size=4), st.integers(1, 30))
def test_items_and_documents_are_streamed_as_they_are_read_whole(items: list[Any], size: int) -> None:
    codec, many = opened(YAML), opened(YAML, many=True)
    body = codec.encode({"head": {"id": 7}, "data": {"items": items}, "end": 1})
    parts = list(codec.parts(cut(body, size), "data.items"))
    assert [part.tree for part in parts] == items
    assert [codec.decode_part(part.raw).tree for part in parts] == items
    assert all(part.outer["head"] == {"id": 7} for part in parts)
    body = many.encode({"rows": items})
    assert many.decode(body).tree == {"rows": items}
    assert [part.tree for part in many.parts(cut(body, size), "rows")] == items


def test_plain_words_mean_what_yaml_1_2_says() -> None:
    body = (
        b"[no, on, 2026-03-01, 12:30, 1_000, 007, 0x1F, 0o17, -3, 1.50, 1e3, ~, , true, 'true', 99999999999999999999]"
    )
    assert opened(YAML).decode(b"a: " + body.replace(b", ,", b", null,")).tree["a"] == [
        "no", "on", "2026-03-01", "12:30", "1_000", "007", 31, 15, -3, Decimal("1.50"), Decimal("1e3"), None, None, True,
        "true", Decimal(99999999999999999999),
    ]  # fmt: skip


BOMB = b"a0: &a0 [1, 1, 1, 1, 1, 1, 1, 1, 1, 1]\n" + b"".join(
    b"a%d: &a%d [%b]\n" % (level, level, b", ".join([b"*a%d" % (level - 1)] * 10)) for level in range(1, 20)
)


@pytest.mark.parametrize(
    ("body", "code", "line"),
    [
        (b"a: 1\nb: !!python/object/apply:os.system [ls]", "M385", 2),
        (b"%TAG !e! tag:x,2000:\n---\na: 1", "M385", 1),
        (BOMB, "M386", 6),
        (b"a: &a [*a]", "M386", 1),
        (b"a: *b", "M386", 1),
        (b"b: &b {x: 1}\nc:\n  <<: *b", "M386", 3),
        (b"a: 1\nb: 2\na: 3", "M211", 3),
        (b"a: 1\n\tb: 2", "M210", 2),
        (b"[" * 300, "M214", 1),
        (b"a: .inf", "M212", 1),
        (b"? [a]\n: 1", "M224", 1),
        (b"a: \xff", "M213", 1),
        (b"", "M210", 1),
        (b"--- 1\n--- 2\n", "M210", 2),
    ],
)
def test_ambiguous_yaml_is_refused_with_its_line(body: bytes, code: str, line: int) -> None:
    with pytest.raises(DecodeError) as raised:
        opened(YAML).decode(body)
    assert (raised.value.code, raised.value.line) == (code, line)


@pytest.mark.slow
@settings(deadline=None)
@given(st.text('ab:-[]{},&*!|>#\n "%@?0.', max_size=20))
def test_any_text_is_a_tree_or_a_decode_error(text: str) -> None:
    try:
        opened(YAML).decode(text.encode())
    except DecodeError as error:
        assert error.line


def test_an_alias_gives_its_value_again() -> None:
    assert opened(YAML).decode(b"a: &x {n: 1}\nb: [*x, *x]").tree == {"a": {"n": 1}, "b": [{"n": 1}, {"n": 1}]}


@pytest.mark.slow
def test_a_large_list_is_read_in_constant_memory() -> None:
    codec = opened(YAML)
    feed = Feed(codec.encode([{"text": "x" * 1000}] * 1000))
    for number, part in enumerate(codec.parts(feed, ""), 1):
        assert part.line == number
        assert feed.taken < number * 1010 + 400_000


def test_a_path_to_nothing_is_reported() -> None:
    for path in ("a.b", "c.d", "a", ""):
        with pytest.raises(DecodeError) as raised:
            list(opened(YAML).parts([b"a: 1"], path))
        assert raised.value.code == "M219"


@pytest.mark.parametrize(
    ("text", "cause"), [("lines:\n\t- 1\n", "tab"), ("a:\n  b: 1\n\tc: 2\n", "tab"), ("note: see: below\n", "quotes")]
)
def test_an_error_names_its_cause(text: str, cause: str) -> None:
    with pytest.raises(DecodeError, match=cause):
        opened(YAML).decode(text.encode())
