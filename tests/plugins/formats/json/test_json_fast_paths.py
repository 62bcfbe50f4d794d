"""The fast ways of the reader and the writer give the results and the errors of the general ones."""

from collections.abc import Callable
from datetime import date, datetime
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
from esb_plugins.formats.json.reader import Reader
from esb_plugins.formats.json.usual_trees import UsualTrees
from esb_plugins.formats.json.writer import Writer
from support.json_trees import draw_document, draw_tree

from esb import DecodeError, EncodeError
from esb.message.values.typed_values import declared_text


def outcome(call: Callable[[Any], Any], value: Any) -> object:
    try:
        return repr(call(value))
    except (DecodeError, EncodeError) as error:
        return error.code, error.place, str(error)


@pytest.mark.slow
@pytest.mark.parametrize("depth", [1, 2, 3, 100])
@pytest.mark.parametrize("nulls", ["keep", "omit"])
def test_a_usual_tree_is_written_like_any_other(nulls: Any, depth: int, monkeypatch: pytest.MonkeyPatch) -> None:
    dice = Random(depth)
    trees = [draw_tree(dice) for _ in range(500)]
    before = repr(trees)
    write = Writer(nulls=nulls, depth=depth).write
    fast = [outcome(write, tree) for tree in trees]
    assert repr(trees) == before
    monkeypatch.setattr(UsualTrees, "convert", Mock(side_effect=TypeError))
    assert fast == [outcome(write, tree) for tree in trees]


def test_a_time_copies_only_the_containers_around_it() -> None:
    lines = [{"due": date(2026, 1, 2), "sku": declared_text("007"), "parts": [1]}] * 5
    made = UsualTrees(omit_nulls=False).convert({"at": datetime(2026, 1, 2), "lines": lines}, 100)
    assert made["at"] == "2026-01-02T00:00:00Z"
    assert made["lines"] is lines


@pytest.mark.slow
@pytest.mark.parametrize("max_number", [38, 1000])
def test_the_fast_parser_reads_like_the_checking_one(max_number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    dice = Random(max_number)
    documents = [f'["1e",{draw_document(dice)}]'.encode() for _ in range(1500)]
    read = Reader(max_number=max_number).read_spelled
    fast = [outcome(read, document) for document in documents]
    monkeypatch.setattr(Reader, "_is_only_in_texts", lambda *_: False)
    assert fast == [outcome(read, document) for document in documents]


def test_a_uuid_an_iban_and_spaced_colons_need_no_second_parser(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(Reader, "_parse_slowly")
    assert len(Reader().read(b'{"id" : "550e8400-e29b-41e4", "iban": "DE89370400440532013000", "at" : "10:30"}')) == 3
