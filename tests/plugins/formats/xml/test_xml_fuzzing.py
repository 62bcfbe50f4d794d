"""The readers of esb agree with lxml on sequences of mutated documents."""

from collections import Counter
from collections.abc import Callable

import pytest
from esb_plugins.formats.xml import element_stream, large_document, shape_pattern, simple_reader
from support.open_codecs import cut, xml_codec
from support.xml_fuzz.comparison import READERS, find_differences

from esb import DecodeError

SEQUENCES = 30
FAULTS = {
    "shape": (shape_pattern, "without_entities", str),
    "tags": (simple_reader, "WHITESPACE", " \t\r\n\xa0"),
    "chunks": (large_document, "has_text", lambda text: False),
    "split": (element_stream.ElementStream, "_is_on_path", lambda self, ancestors: False),
}


@pytest.mark.slow
@pytest.mark.soak(ci_step=20)
@pytest.mark.parametrize("first_seed", range(0, 20 * SEQUENCES, SEQUENCES))
def test_each_reader_gives_the_trees_errors_and_notices_of_lxml(first_seed: int) -> None:
    counts: Counter[str] = Counter()
    for seed in range(first_seed, first_seed + SEQUENCES):
        assert list(find_differences(seed, counts)) == [], f"seed {seed}"
    assert min(counts[f"{reader} read"] for reader in READERS) > 200, counts


@pytest.mark.slow
@pytest.mark.parametrize("reader", READERS)
def test_the_comparison_finds_a_broken_reader(reader: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*FAULTS[reader])
    assert reader in (finding.reader for seed in range(SEQUENCES) for finding in find_differences(seed, Counter()))


@pytest.mark.parametrize("chunk_bytes", [10, 1_000_000])
def test_a_split_at_the_root_keeps_all_children_of_a_long_document(chunk_bytes: int) -> None:
    lines = [f"{number:0100}" for number in range(700)]
    body = "<Order>{}</Order>".format("".join(f"<Line>{line}</Line>" for line in lines)).encode()
    (part,) = xml_codec().parts(cut(body, chunk_bytes), "Order")
    assert part.tree == {"Line": lines}
    assert part.raw == body


@pytest.mark.parametrize(
    "read",
    [
        lambda body: list(xml_codec().parts([body], "a.b")),
        lambda body: list(xml_codec().outers(lambda: [body], "a.b.c", [(2, "@id")])),
        lambda body: xml_codec().decode(body + b" " * large_document.LARGE_BYTES),
    ],
    ids=["parts", "outer fields", "large document"],
)
def test_a_stream_refuses_an_attribute_that_comes_twice_with_two_prefixes(read: Callable[[bytes], object]) -> None:
    with pytest.raises(DecodeError, match="not XML") as raised:
        read(b'<a xmlns:p="urn:p" xmlns:q="urn:p"><b p:id="1" q:id="2"><c/></b><b/></a>')
    assert raised.value.code == "M210"
