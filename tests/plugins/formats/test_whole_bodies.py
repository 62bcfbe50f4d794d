"""No shipped codec reads an empty, cut, doubled or overlong body as one whole message, where its format can tell."""

from pathlib import Path
from typing import Any, Final

import pytest
from support.open_codecs import opened
from support.registry_schemas import write_files
from support.small_configs import registry

from esb import DecodeError
from esb.testing.plugin_checks.examples import Example

WITHOUT_ROWS: Final = {"copybook", "fixed", "form", "jsonl", "text"}
"""Formats in which no bytes are the right way to write no rows or fields."""
WITHOUT_END: Final = {"astm", "csv", "fixed", "form", "hl7", "jsonl", "protobuf", "text", "yaml"}
"""Formats in which a beginning of a document can be a document."""
VARIANTS: Final[dict[str, tuple[str, dict[str, Any]]]] = {
    **{name: (name, {}) for name in registry().names("codec")},
    "avro file": ("avro", {"framing": "file"}),
    "avro object": ("avro", {"framing": "object"}),
    "avro registry": ("avro", {"framing": "registry", "schema": "maps/registry/7.avsc"}),
    "protobuf registry": ("protobuf", {"framing": "registry", "schema": "maps/registry/7.proto"}),
}
REFUSED: Final = sentinel("REFUSED")


class Trial:
    """A codec with the options of its example, and one whole body."""

    def __init__(self, variant: str, folder: Path) -> None:
        name, changes = VARIANTS[variant]
        component = registry().get("codec", name)
        sample = component.sample
        copies = {changes["schema"]: sample.files[sample.options["schema"]]} if "schema" in changes else {}
        write_files(folder, {**sample.files, **copies})
        given = Example(component).change(sample.options).options
        options = {key: value for key, value in given.items() if key not in ("read", "write", "bad")}
        self.name = name
        self.codec = opened(component, folder, **options | changes)
        tree = opened(component, folder, **options).decode(sample.body).tree
        self.body = self.codec.encode(tree) if changes else sample.body
        self.tree = self.codec.decode(self.body).tree

    def read(self, body: bytes) -> Any:
        try:
            return self.codec.decode(body).tree
        except DecodeError:
            return REFUSED


@pytest.fixture(scope="module", params=VARIANTS)
def trial(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Trial:
    return Trial(request.param, tmp_path_factory.mktemp("codec"))


def count_values(tree: Any) -> int:
    items = tree.values() if isinstance(tree, dict) else tree if isinstance(tree, list) else None
    return 1 if items is None else sum(map(count_values, items))


def test_an_empty_body_is_refused_or_has_no_values(trial: Trial) -> None:
    tree = trial.read(b"")
    if trial.name in WITHOUT_ROWS:
        assert count_values(tree) == 0
    elif trial.name == "protobuf" and trial.body[0]:  # a bare message whose fields all have their defaults
        assert not any(tree.values())
    else:
        assert tree is REFUSED


@pytest.mark.parametrize("more", [b"junk", b"\x01\xfe\x07", None], ids=["text", "bytes", "half of a second document"])
def test_bytes_behind_the_end_are_never_ignored(trial: Trial, more: bytes | None) -> None:
    if more is None and trial.name == "csv":  # a repeated header is no row
        more = trial.body[:-4]
    tree = trial.read(trial.body + (more or trial.body[: len(trial.body) // 2]))
    assert tree is REFUSED or (trial.name in WITHOUT_END and tree != trial.tree)


def test_of_two_documents_both_are_read_or_none(trial: Trial) -> None:
    tree = trial.read(trial.body * 2)
    assert tree is REFUSED or count_values(tree) > count_values(trial.tree)


def test_a_cut_body_is_refused_where_the_format_has_an_end(trial: Trial) -> None:
    for size in range(1, len(trial.body)):
        tree = trial.read(trial.body[:size])
        lacks_only_a_terminator = size >= len(trial.body.rstrip(b"\r\n'~"))
        is_at_a_block = tree == {"rows": []} and trial.name == "avro"
        if tree is not REFUSED and not lacks_only_a_terminator and not is_at_a_block:
            assert trial.name in WITHOUT_END, size
            assert repr(tree) != repr(trial.tree), size
