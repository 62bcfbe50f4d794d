"""The ways in which esb reads and plans a body. Each is a faster or leaner way to the result of the plain one: the
whole tree from the general parser, alone, on the event loop. Add each new way to `WAYS`."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple, NoReturn

import pytest
from esb_plugins.formats import hl7
from esb_plugins.formats.edi import segment_index
from esb_plugins.formats.hl7 import blocks as hl7_blocks
from esb_plugins.formats.hl7 import reader as hl7_reader
from esb_plugins.formats.json.reader import Reader as JsonReader
from esb_plugins.formats.xml import codec as xml_codec
from esb_plugins.formats.xml import editor, element_stream, large_document, simple_reader
from esb_plugins.formats.xml.patch import CannotPatch
from esb_plugins.formats.xml.shape_pattern import ShapePattern
from esb_plugins.formats.xml.simple_reader import NotSimple, SimpleReader

from esb.engine.ingress import plan_runner, preparer
from esb.engine.routing import placement, planner
from esb.engine.staged import alike_rows, part_reader, split_body
from esb.engine.store.sqlite import body_files
from esb.engine.store.sqlite.body_file import BodyFile
from esb.message.csv.csv_reader import CsvReader

Change = tuple[Any, str, Any]
"""A module or a class, one of its names, and another value for it."""


class Way(NamedTuple):
    """`proof` is a function that returns only on this way, with a result for which `is_proof` holds. `on` makes the
    way apply to small bodies, and `off` keeps it from the other ways. Without `formats` it serves all."""

    name: str
    proof: tuple[Any, str]
    on: Sequence[Change] = ()
    off: Sequence[Change] = ()
    formats: Sequence[str] = ()
    is_proof: Callable[[Any], bool] = lambda result: True
    streams: bool = False
    """No step stands between the read and the split."""
    is_batch: bool = False


def _raising(error: type[Exception]) -> Callable[..., NoReturn]:
    def refuse(*arguments: Any) -> NoReturn:
        raise error

    return refuse


def _parse_slowly(reader: JsonReader, body: bytes) -> Any:
    return reader._parse_slowly(body, reader._parse_checked, escapes=True)


_simple_document = SimpleReader.document


def _learn_at_once(reader: SimpleReader, body: bytes) -> Any:
    reader._chars_to_learning = 0
    _simple_document(reader, body)
    return _simple_document(reader, body)


_IN_A_FILE = [(preparer, "MAX_INLINE_BYTES", 0), (body_files, "MAX_INLINE_BYTES", 0)]
_IN_SMALL_PIECES = [(split_body, "READ_BYTES", 7), (element_stream, "_DECLARATION_BYTES", 1)]
_LARGE_XML = [(xml_codec, "LARGE_BYTES", 0), (editor, "LARGE_BYTES", 0)]
_LARGE_HL7 = [
    (hl7_blocks, "_NARROW_BYTES", 20),
    (hl7_reader, "_MAX_SNAPSHOT_BYTES", 0),
    (hl7_reader, "_MANY_SEGMENTS", 0),
]

PLAIN = Way("plain", (planner.Planner, "plan"))
WAYS = (
    Way("streamed", (split_body.SplitBody, "_stream"), is_proof=bool, streams=True),
    Way("streamed from a file", (BodyFile, "pieces"), [*_IN_A_FILE, *_IN_SMALL_PIECES], streams=True),
    Way("whole from a file", (BodyFile, "read"), _IN_A_FILE),
    Way("in a batch", (plan_runner.PlanRunner, "plan_all"), is_batch=True),
    Way("in a thread", (plan_runner.PlanRunner, "_run_in_thread"), [(placement, "THREAD_DECODE_BYTES", -1)]),
    Way(
        "parts in batches",
        (planner.Planner, "plan_parts"),
        off=[(part_reader, "BATCH_PARTS", 1)],
        is_proof=lambda plans: len(plans) > 1,
    ),
    Way(
        "only the used fields",
        (hl7, "read_used_segments"),
        off=[(planner, "_is_inspected", lambda context: True)],
        formats=["hl7"],
    ),
    Way("HL7 in pieces", (hl7_blocks, "_split_large"), _LARGE_HL7, formats=["hl7"]),
    Way(
        "EDI by an index",
        (segment_index, "_positions_by_tag"),
        [(segment_index, "_SHORT_SEGMENTS", 0)],
        formats=["edifact", "x12"],
    ),
    Way(
        "quick JSON",
        (JsonReader, "_parse_quickly"),
        off=[(JsonReader, "_parse_quickly", _parse_slowly)],
        formats=["json", "jsonl"],
    ),
    Way(
        "CSV in blocks",
        (CsvReader, "read_block"),
        off=[(CsvReader, "read_block", lambda reader: None)],
        formats=["csv"],
        is_proof=bool,
    ),
    Way(
        "simple XML",
        (SimpleReader, "_read_tag_by_tag"),
        off=[(SimpleReader, "document", _raising(NotSimple))],
        formats=["xml"],
    ),
    Way(
        "XML by a learned shape",
        (ShapePattern, "document"),
        [(SimpleReader, "document", _learn_at_once), (simple_reader, "CHECKED_FIRST", -1)],
        formats=["xml"],
    ),
    Way(
        "XML in chunks",
        (large_document._OpenElement, "finish"),
        [*_LARGE_XML, (editor, "read_in_chunks", partial(large_document.read_in_chunks, chunk_bytes=16))],
        formats=["xml"],
    ),
    Way(
        "spliced XML",
        (editor.Splice, "apply"),
        off=[(editor.Editor, "_splice", _raising(CannotPatch))],
        formats=["xml"],
    ),
)


ALIKE_ROWS = Way(
    "alike rows",
    (alike_rows.AlikeRows, "_write_at_once"),
    off=[(part_reader, "treats_rows_alike", lambda route: False)],
)
"""Needs a split with `size`, and so has routes of its own."""


def ways_of(format: str) -> list[Way]:
    return [way for way in WAYS if format in way.formats or not way.formats]


@contextmanager
def taking(way: Way) -> Iterator[Counter[str]]:
    """Takes only this way. Gives the number of proofs of each way by its name."""
    proofs: Counter[str] = Counter()

    def counted(one: Way, call: Callable[..., Any]) -> Callable[..., Any]:
        def counting(*arguments: Any, **options: Any) -> Any:
            result = call(*arguments, **options)
            proofs[one.name] += one.is_proof(result)
            return result

        return counting

    with pytest.MonkeyPatch.context() as patch:
        for one in (*WAYS, ALIKE_ROWS):
            patch.setattr(*one.proof, counted(one, getattr(*one.proof)))
        for change in [*(change for other in (*WAYS, ALIKE_ROWS) if other is not way for change in other.off), *way.on]:
            patch.setattr(*change)
        yield proofs
