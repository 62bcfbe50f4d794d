"""Each reader of ZIP archives finds the names that the packing program meant."""

import io
import struct
import zipfile
import zlib
from pathlib import Path

import pytest
from esb_plugins.file_kit.archives import Unpack, unpack
from esb_plugins.formats.zip import ZipCodec

from esb import DecodeError, MessageError
from esb.features.erasure.store.content_search import ContentMatch, ContentSearch
from esb.features.erasure.store.subject import Subject

DOS = 0
UNIX = 3
MACOS = 19
NAME = "Müller.csv"


def archive_with(name: bytes, system: int, unicode_path: str = "") -> bytes:
    """An archive whose file has these bytes as its name, without the flag for UTF-8."""
    entry = zipfile.ZipInfo("#" * len(name))
    entry.create_system = system
    if unicode_path:
        field = struct.pack("<BL", 1, zlib.crc32(name)) + unicode_path.encode()
        entry.extra = struct.pack("<HH", 0x7075, len(field)) + field
    made = io.BytesIO()
    with zipfile.ZipFile(made, "w") as archive:
        archive.writestr(entry, b"a;b")
    return made.getvalue().replace(entry.filename.encode(), name)


def unpacked_names(folder: Path, archive: bytes) -> list[str]:
    (folder / "a.zip").write_bytes(archive)
    return [member.name for member in unpack(folder / "a.zip", "a.zip", folder / "scratch", Unpack())]


@pytest.mark.parametrize(
    "archive",
    [
        pytest.param(archive_with(NAME.encode(), UNIX), id="unix"),
        pytest.param(archive_with(NAME.encode(), MACOS), id="macos"),
        pytest.param(archive_with(NAME.encode("cp437"), DOS), id="windows"),
        pytest.param(archive_with(NAME.encode("latin-1"), UNIX, NAME), id="unicode path field"),
        pytest.param(ZipCodec().encode({NAME: "a;b"}), id="flag"),
    ],
)
def test_a_name_is_read_as_its_system_writes_it(archive: bytes, tmp_path: Path) -> None:
    assert ZipCodec().decode(archive).tree == {NAME: b"a;b"}
    assert unpacked_names(tmp_path, archive) == [NAME]
    assert ContentSearch(Subject("customer", "Müller")).search(iter([archive])) == ContentMatch.FOUND


def test_a_name_from_unix_that_is_not_utf_8_is_refused_with_its_bytes(tmp_path: Path) -> None:
    archive = archive_with(NAME.encode("latin-1"), UNIX)
    reason = r"the name M\\xfcller.csv in the ZIP archive is not UTF-8"
    with pytest.raises(DecodeError, match=reason):
        ZipCodec().decode(archive)
    with pytest.raises(MessageError, match=reason) as raised:
        unpacked_names(tmp_path, archive)
    assert raised.value.code == "M296"
    assert ContentSearch(Subject("customer", "Smith")).search(iter([archive])) == ContentMatch.UNREADABLE


def test_a_name_with_backslashes_can_be_written_again() -> None:
    codec = ZipCodec()
    tree = codec.decode(archive_with(b"prices\\a.csv", DOS)).tree
    assert codec.decode(codec.encode(tree)).tree == {"prices/a.csv": b"a;b"}
