"""The rules for codecs: the sample is read and written without loss, and bad input gives the right errors."""

import asyncio
import copy
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from typing import Any, Final

from esb.config.toml.keys import FORMAT_STEPS
from esb.errors import DecodeError, EncodeError, EsbError, MessageError, describe
from esb.message.masking.encodings import count_equal
from esb.message.message import Part
from esb.plugin.codecs import Codec
from esb.plugin.component import RESERVED_KEYS
from esb.plugin.members import CodecMembers
from esb.testing.plugin_checks.contents import try_bytes_behind_the_end
from esb.testing.plugin_checks.examples import Example
from esb.testing.plugin_checks.findings import NotTried, Stuck, Violation
from esb.testing.plugin_checks.odd_trees import find_loss, with_each_field
from esb.testing.plugin_checks.trial import OPENS, ComponentTrial

MAX_DAMAGED_PLACES: Final = 60
ODD_TREES: Final[tuple[Any, ...]] = (None, 7, "text", [], {}, [None], [[1]], {"a": None}, {"a": [{"b": 1}]})
ODD_VALUES: Final[tuple[Any, ...]] = (["p", "q"], {"b": "p"}, "p\nq=r", "p,;|\t'\"q", "p<=:\\q", "Pü€", "p" * 300)
ODD_OBJECTS: Final = (*({"a": value} for value in (*ODD_VALUES, "p&q=r", 17, 0, True)), {"Key": "p"}, {"a=b:c": "p"})
MAX_ODD_PLACES: Final = 30


async def check_codec(trial: ComponentTrial) -> None:
    """Tries the rules for codecs."""
    report = trial.report
    sample = trial.sample
    with report.rule(OPENS) as seen:
        codec = _open(trial)
        seen.append(codec.media_type)
    if not seen:
        return
    with report.rule("its sample is read and written unchanged"), _no_error(trial):
        _try_round_trip(trial, codec)
    with report.rule("the tree alone has all values"), _no_error(trial):
        _try_tree_alone(trial, codec)
    with report.rule("parts do not depend on the chunks"), _no_error(trial):
        _try_parts(trial, codec)
    with report.rule("damaged bytes are read, or raise DecodeError"):
        for body in _damaged(sample.body):
            _expect(trial, DecodeError, partial(codec.decode, body), body)
            if sample.parts is not None:
                _expect(trial, DecodeError, partial(_read_parts, codec, [body], sample.parts), body)
            await asyncio.sleep(0)
    with report.rule("bytes behind the end are read, or refused"), _no_error(trial):
        try_bytes_behind_the_end(trial, codec)
    with report.rule("any tree is written, or raises EncodeError"):
        await _try_odd_trees(trial, codec)
    with report.rule("it declares the names that it repeats"), _no_error(trial):
        _try_repeated_names(codec)


def _try_repeated_names(codec: Codec) -> None:
    """Checks that `written_size` declares the names by which a small tree can become a huge body."""
    name = "n" * 40
    declared = CodecMembers.of(codec).written_size.names
    trees = {"items": {"rows": {name: ["x"] * 5}}, "fields": {"rows": [{name: "x"}] * 5}}
    for needed, tree in trees.items():
        with suppress(EncodeError):
            if codec.encode(tree).count(name.encode()) >= 5 and declared not in (needed, "items"):
                hint = f'Give the codec written_size = WrittenSize(names="{needed}"), so that esb can limit its results'
                raise Violation(f"it writes a name again for each row. {hint}")


async def _try_odd_trees(trial: ComponentTrial, codec: Codec) -> None:
    """Writes unusual trees with the codec, and reads them back. Raises Violation if a value is lost."""
    usual = None
    with suppress(Exception):  # other rules report that
        usual = codec.decode(trial.sample.body).tree
    trees = [*ODD_TREES, *ODD_OBJECTS]
    places = zip(*(with_each_field(usual, value) for value in ("p", *ODD_VALUES)), strict=True)
    for plain, *odd in islice(places, MAX_ODD_PLACES):
        if not _read_back(trial, codec, plain, usual):  # otherwise the format computes this field, such as a count
            trees += odd
    for tree in trees:
        if loss := _read_back(trial, codec, tree, usual):
            raise Violation(f"lost: {tree!r:.120} is written, and {loss}")
        await asyncio.sleep(0)


def _read_back(trial: ComponentTrial, codec: Codec, tree: Any, usual: Any) -> str:
    """Encodes a tree and decodes it again, and describes the data that this round trip has lost.

    Returns "" when nothing is lost, or when the codec refuses the tree.
    """
    try:
        return find_loss(tree, codec.decode(codec.encode(copy.deepcopy(tree))).tree, usual)
    except EncodeError:
        return ""
    except DecodeError as error:
        return find_loss(tree, None, usual) and f"it cannot be read back ({describe(error)})"
    except Exception as error:
        raise Violation(f"{trial.fault(error)} for {tree!r:.60}") from error


def _open(trial: ComponentTrial) -> Codec:
    given = Example(trial.component).change(trial.sample.options).options
    options = {key: value for key, value in given.items() if key not in {*FORMAT_STEPS, *RESERVED_KEYS["codec"]}}
    services = trial.configure(trial.new_folder())
    try:
        return services.codec(trial.component.name, options)
    except (EsbError, OSError) as error:
        raise NotTried(f"{describe(error)}. Put the files of the example into Sample.files") from error
    except Exception as error:
        raise Stuck(trial.fault(error)) from error


@contextmanager
def _no_error(trial: ComponentTrial) -> Iterator[None]:
    """Reports any exception in the block as a broken rule (Violation): a codec must accept its own sample."""
    try:
        yield
    except Violation, NotTried:
        raise
    except Exception as error:
        raise Violation(trial.fault(error)) from error


def _expect(trial: ComponentTrial, expected: type[MessageError], call: Callable[[], object], given: object) -> None:
    try:
        call()
    except expected:
        return
    except Exception as error:
        raise Violation(f"{trial.fault(error)} for {given!r:.60}") from error


def _sample_bodies(trial: ComponentTrial) -> list[bytes]:
    if trial.component.sample is None:
        raise NotTried("it has no sample")
    return [trial.body(0), trial.body(1)]


def _try_round_trip(trial: ComponentTrial, codec: Codec) -> None:
    for body in _sample_bodies(trial):
        decoded = codec.decode(body)
        if not trial.sample.writes:
            raise NotTried("it was read; the format is not written")
        tree = copy.deepcopy(decoded.tree)
        for written in (codec.encode(decoded.tree, decoded.memory) for _ in range(2)):
            if written != body:
                at = count_equal(body, written)
                raise Violation(f"at byte {at}, {body[at : at + 20]!r} became {written[at : at + 20]!r}")
        if decoded.tree != tree:
            raise Violation("encode has changed its tree")


def _try_tree_alone(trial: ComponentTrial, codec: Codec) -> None:
    """Checks that a codec can encode a tree without the `memory` of its document, and reads it back unchanged.

    A tree has no `memory` after it was stored or mapped.
    """
    for body in _sample_bodies(trial):
        tree = codec.decode(body).tree
        try:
            written = codec.encode(tree)
        except EncodeError as error:
            raise NotTried(f"it is not written: {error}") from error
        if (again := codec.decode(written).tree) != tree:
            raise Violation(f"{tree!r:.80} became {again!r:.80}")


def _read_parts(codec: Codec, chunks: list[bytes], path: str) -> list[Any]:
    return list(codec.parts(iter(chunks), path))


def _try_parts(trial: ComponentTrial, codec: Codec) -> None:
    body = trial.sample.body
    path = trial.sample.parts
    if path is None:
        raise NotTried("its sample names no parts")
    whole = _read_parts(codec, [body], path)
    single = _read_parts(codec, [body[at : at + 1] for at in range(len(body))], path)
    if not whole or not all(isinstance(part, Part) for part in (*whole, *single)):
        raise Violation("the sample has no parts, or bad ones")
    if [part.tree for part in whole] != [part.tree for part in single]:
        raise Violation("byte by byte it gives other parts than in one chunk")
    for part in whole:
        if (tree := codec.decode_part(part.raw).tree) != part.tree:
            raise Violation(f"decode_part gives {tree!r:.80} for the part {part.tree!r:.80}")


def _damaged(body: bytes) -> Iterator[bytes]:
    """Yields damaged versions of a body: cut off, with a byte missing or replaced, and other bytes altogether."""
    yield from (b"", b"\n", b"text", b"\x00\xff\xfe", body * 2)
    for at in range(0, len(body), len(body) // MAX_DAMAGED_PLACES + 1):
        yield from (body[:at], body[at + 1 :], body[:at] + body[at + 1 :])
        yield from (body[:at] + byte + body[at + 1 :] for byte in (b"\xff", b"\n", b"9"))
