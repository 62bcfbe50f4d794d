"""With `[bus] encrypt` the file of a large body is not readable, and no change of it is passed on."""

import asyncio
import itertools
import os
import tracemalloc
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.encryption import NEW_KEY, OLD_KEY, cipher_of

from esb.config.store_key import running_with
from esb.engine.store.sqlite.body_file import StoredBody
from esb.engine.store.sqlite.body_files import BodyFiles, BodyWriter
from esb.engine.store.sqlite.encrypted_file import CHUNK_BYTES, CRC_BYTES, HEADER_BYTES, TAG_BYTES
from esb.errors import BodyDamaged, StoreError
from esb.message.cipher import NO_CIPHER

BODY = b"Jane Roe" * (3 * CHUNK_BYTES // 8) + b"end"
STEP = CHUNK_BYTES + TAG_BYTES


@contextmanager
def bodies(folder: Path, *keys: str, first: int = 1) -> Iterator[BodyFiles]:
    cipher = cipher_of(*keys) if keys else NO_CIPHER
    with running_with(folder, cipher):
        yield BodyFiles(folder / "bodies", itertools.count(first).__next__, durable=False, cipher=cipher)


def stored(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in (folder / "bodies").iterdir()}


@pytest.mark.slow
@pytest.mark.parametrize("size", [CHUNK_BYTES + 1, 2 * CHUNK_BYTES - 1, 2 * CHUNK_BYTES, 9 * CHUNK_BYTES + 1])
async def test_a_body_comes_back_as_it_was_written_in_every_way(tmp_path: Path, size: int) -> None:
    data = os.urandom(size)
    (tmp_path / "source").write_bytes(data)

    async def odd_pieces() -> AsyncIterator[bytes]:
        for at in range(0, size, 50_001):
            yield data[at : at + 50_001]

    with bodies(tmp_path, OLD_KEY) as files:
        for given in (data, tmp_path / "source", odd_pieces(), StoredBody(files.file("1"))):
            body = await files.write(given)
            assert (body.size, files.read(body.file, body.sha256)) == (size, data)
            assert b"".join([piece async for piece in files.stream(body.file, body.sha256)]) == data
            assert files.read_beginning(body.file, CHUNK_BYTES + 1) == data[: CHUNK_BYTES + 1]
    assert len(set(stored(tmp_path).values())) == 4
    assert not any(data[:16] in content or data[-16:] in content for content in stored(tmp_path).values())


@pytest.mark.slow
async def test_an_unfinished_file_is_encrypted_too_and_memory_stays_bounded(tmp_path: Path) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        for number in range(60):
            yield BODY
            if number == 2:
                [part] = stored(tmp_path).values()
                assert (len(part) > len(BODY), b"Jane" in part) == (True, False)

    with bodies(tmp_path, OLD_KEY) as files:
        await files.write(BODY)
        files.remove(["1"])
        tracemalloc.start()
        try:
            body = await files.write(pieces())
            files.check(body.file, body.sha256)
            files.convert(body.file)
            assert tracemalloc.get_traced_memory()[1] < body.size / 3
        finally:
            tracemalloc.stop()


def chunk(content: bytes, number: int) -> bytes:
    return content[HEADER_BYTES + number * STEP :][:STEP]


DAMAGES: dict[str, Callable[[bytes], bytes]] = {
    "empty": lambda _: b"",
    "only the header": lambda file: file[:HEADER_BYTES],
    "cut behind a chunk": lambda file: file[: HEADER_BYTES + 2 * STEP],
    "cut behind a chunk and a checksum": lambda file: file[: HEADER_BYTES + 2 * STEP + CRC_BYTES],
    "cut by a byte": lambda file: file[:-1],
    "longer": lambda file: file + b"more",
    "chunks swapped": lambda file: file.replace(chunk(file, 0) + chunk(file, 1), chunk(file, 1) + chunk(file, 0)),
    "a chunk missing": lambda file: file.replace(chunk(file, 1), b""),
    "a chunk twice": lambda file: file.replace(chunk(file, 1), 2 * chunk(file, 1)),
    "a bit changed": lambda file: file[:100] + bytes([file[100] ^ 1]) + file[101:],
}


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGES)
async def test_a_changed_file_is_refused_without_its_hash_and_by_a_backup(tmp_path: Path, damage: str) -> None:
    with bodies(tmp_path, OLD_KEY) as files:
        await files.write(BODY)
        path = files.file("1").encrypted_path
        path.write_bytes(DAMAGES[damage](path.read_bytes()))
        with pytest.raises(BodyDamaged):
            files.read("1")
    with pytest.raises(BodyDamaged):
        files.file("1").copy_to(tmp_path, None)


async def test_the_file_of_one_body_does_not_pass_for_another(tmp_path: Path) -> None:
    with bodies(tmp_path, OLD_KEY) as files:
        await files.write(BODY)
        files.file("1").encrypted_path.rename(files.file("2").encrypted_path)
        with pytest.raises(BodyDamaged):
            files.read("2")


@pytest.mark.parametrize("keys", [(), (NEW_KEY,)])
async def test_without_its_key_a_body_is_an_error_that_names_the_key(tmp_path: Path, keys: tuple[str, ...]) -> None:
    with bodies(tmp_path, OLD_KEY) as files:
        await files.write(BODY)
    with bodies(tmp_path, *keys) as files, pytest.raises(StoreError, match=cipher_of(OLD_KEY).key_id):
        files.read("1")


async def test_a_plain_body_that_is_an_encrypted_file_stays_as_it_came(tmp_path: Path) -> None:
    with bodies(tmp_path, OLD_KEY) as files:
        await files.write(BODY)
    [encrypted] = stored(tmp_path).values()
    with bodies(tmp_path, first=2) as files:
        await files.write(encrypted)
    with bodies(tmp_path, OLD_KEY) as files:
        assert (files.unconverted(), files.read("2")) == (["2"], encrypted)


async def test_files_are_converted_and_rotated_also_while_they_are_read(tmp_path: Path) -> None:
    with bodies(tmp_path) as files:
        body = await files.write(BODY * 4)
    for keys in ((OLD_KEY,), (NEW_KEY, OLD_KEY)):
        with bodies(tmp_path, *keys) as files:
            reading = files.stream("1", body.sha256)
            first = await anext(reading)
            assert files.unconverted() == ["1"]
            await asyncio.to_thread(files.convert, "1")
            assert first + b"".join([piece async for piece in reading]) == BODY * 4
            assert (files.unconverted(), list(stored(tmp_path))) == ([], ["1.enc"])
    with bodies(tmp_path, NEW_KEY) as files:
        files.check("1", body.sha256)


@pytest.mark.parametrize("left", [".1.part", "1.enc"])
async def test_a_conversion_that_was_killed_is_done_again(tmp_path: Path, left: str) -> None:
    with bodies(tmp_path, OLD_KEY) as files:
        await files.write(BODY)
        files.file("1").encrypted_path.rename(files.folder / left)
        files.file("1").plain_path.write_bytes(BODY)
        files.delete_unreferenced({"1"})
        assert (files.read("1"), files.unconverted()) == (BODY, ["1"])
        files.convert("1")
        assert (files.read("1"), list(stored(tmp_path))) == (BODY, ["1.enc"])


async def test_a_conversion_does_not_bring_back_a_removed_body(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with bodies(tmp_path) as files:
        await files.write(BODY)
    flush = BodyWriter.flush
    with bodies(tmp_path, OLD_KEY) as files:
        monkeypatch.setattr(BodyWriter, "flush", lambda writer: (files.remove(["1"]), flush(writer)))
        files.convert("1")
        files.convert("1")
    assert stored(tmp_path) == {}
