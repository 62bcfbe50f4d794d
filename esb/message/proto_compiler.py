"""Compiles `.proto` texts in this process, with the compiler in the package grpcio-tools."""

import base64
import os
import re
import tempfile
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from importlib import resources
from pathlib import Path
from typing import Any, Final

lazy import google
lazy from google.protobuf import descriptor_pb2, descriptor_pool
lazy from google.protobuf.message import DecodeError
lazy from grpc_tools import protoc

from esb.message.caches import sized_cache
from esb.message.schemas import Schema, reference_file
from esb.message.temporary_files import temporary_folder

_ROOT: Final = "esb-schema.proto"
_SERIALIZED: Final = re.compile(r"[A-Za-z0-9+/]+=*")
"""Some clients register the compiled file, in Base64."""
_MAP_ENTRY: Final = re.compile(r"\boption\s+map_entry\s*=\s*true\s*;")
"""Confluent's client for Java registers maps as messages with this option, which the compiler refuses in a text."""
_MAP_ENTRY_MARK: Final = "option no_standard_descriptor_accessor = true;"
_COMPILER_LINE: Final = re.compile(r"[^\s{]*\.proto:|WARNING: All log messages|[IWE]0000 ")
_CONFLUENT_FILES: Final = {
    "confluent/meta.proto": """syntax = "proto3"; package confluent; import "google/protobuf/descriptor.proto";
        message Meta { string doc = 1; map<string, string> params = 2; repeated string tags = 3;
            repeated Rule rules = 4; }
        message Rule { string name = 1; string doc = 2; string expr = 3; string sql = 4; }
        extend google.protobuf.FileOptions { Meta file_meta = 1088; }
        extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
        extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
        extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
        extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }""",
    "confluent/type/decimal.proto": """syntax = "proto3"; package confluent.type;
        message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }""",
    "confluent/types/decimal.proto": 'syntax = "proto3"; import public "confluent/type/decimal.proto";',
    "confluent/type/variant.proto": """syntax = "proto3"; package confluent.type;
        message Variant { bytes metadata = 1; bytes value = 2; }""",
}
_LOCK: Final = threading.Lock()


@sized_cache(64, max_bytes=16_000_000)
def compile_proto(schema: Schema) -> Any:
    """The `FileDescriptor` of a Protobuf schema, in a pool of its own. Raises ValueError with the compiler's first
    error, which has line and column."""
    texts = {reference_file("PROTOBUF", name): other.text for name, other in schema.dependencies().items()}
    texts = {**_CONFLUENT_FILES, **texts, _ROOT: schema.text}
    serialized = descriptor_pb2.FileDescriptorSet()
    pool = descriptor_pool.DescriptorPool()
    try:
        for name in [name for name, text in texts.items() if _SERIALIZED.fullmatch(text)]:
            file = serialized.file.add()
            file.ParseFromString(base64.b64decode(texts.pop(name)))
            file.name = name
        compiled = _run_compiler(texts, serialized.SerializeToString())
        for file in descriptor_pb2.FileDescriptorSet.FromString(compiled).file:
            if _MAP_ENTRY.search(texts.get(file.name, "")):
                _restore_map_entries(file.message_type)
            pool.Add(file)
        return pool.FindFileByName(_ROOT)
    except (DecodeError, TypeError, IsADirectoryError, NotADirectoryError, FileExistsError) as error:
        raise ValueError(f"it is no Protobuf schema: {error}") from error


def _restore_map_entries(messages: Any) -> None:
    for message in messages:
        if message.options.no_standard_descriptor_accessor and message.name.endswith("Entry"):
            message.options.map_entry = True
        _restore_map_entries(message.nested_type)


def _run_compiler(texts: Mapping[str, str], serialized: bytes) -> bytes:
    """The serialized descriptors of the root and of its imports. `serialized` are files that are compiled already."""
    with tempfile.TemporaryDirectory(prefix="esb-proto-", dir=temporary_folder()) as temporary:
        folder, output, errors, given = (Path(temporary, name) for name in ("in", "out", "errors", "given"))
        for name, text in texts.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(_MAP_ENTRY.sub(_MAP_ENTRY_MARK, text), "utf-8")
        arguments = ["protoc", f"-I{folder}", *_library_paths(), "--include_imports", f"-o{output}", _ROOT]
        if serialized:
            given.write_bytes(serialized)
            arguments.append(f"--descriptor_set_in={given}")
        with _LOCK, _errors_into(errors):
            status = protoc.main(arguments)
        lines = errors.read_text("utf-8", "replace").splitlines()
        if others := [line for line in lines if not _COMPILER_LINE.match(line)]:
            os.write(2, "".join(f"{line}\n" for line in others).encode())  # the log of another thread
        if status:
            raise ValueError(_first_error([line.removeprefix(f"{folder}/") for line in lines]))
        return output.read_bytes()


def _library_paths() -> Iterator[str]:
    """The well-known types, and Google's common types if the package googleapis-common-protos is installed."""
    yield f"-I{resources.files('grpc_tools') / '_proto'}"
    paths = (Path(folder, "type") for folder in google.__path__)
    yield from (f"-Igoogle/type={path}" for path in paths if path.is_dir())


def _first_error(lines: list[str]) -> str:
    errors = [line for line in lines if re.match(r"\S*\.proto:", line) and ": warning:" not in line] or lines
    text = re.sub(rf"^{_ROOT}:(\d+):(\d+):", r"line \1, column \2:", errors[0] if errors else "it cannot be compiled")
    return text.removeprefix(f"{_ROOT}: ")[:300]


@contextmanager
def _errors_into(file: Path) -> Iterator[None]:
    """Sends the standard error of the process to a file: the compiler reports nowhere else."""
    saved = os.dup(2)
    try:
        with file.open("wb") as output:
            os.dup2(output.fileno(), 2)
        yield
    finally:
        os.dup2(saved, 2)
        os.close(saved)
