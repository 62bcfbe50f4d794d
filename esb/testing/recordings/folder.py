"""A recording on disk: a folder with `recording.toml` and one file for each body."""

import re
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, Literal

import msgspec
import tomlkit
from msgspec import Struct

from esb.errors import ConfigError

INDEX: Final = "recording.toml"
_WORD: Final = re.compile(rb"\w+")
_ENDINGS: Final = ("json", "xml", "csv", "hl7", "edifact", "x12", "yaml")


class Recorded(Struct, frozen=True, kw_only=True):
    """One message that a route received, or one that a target got, with its answer. `path` is the end of a URL.
    `received` is the message from which the body was made. It shows which words are personal, and is never written."""

    body: bytes = b""
    media_type: str = ""
    headers: Mapping[str, str] = {}
    source: Mapping[str, Any] = {}
    path: str = ""
    rejected: bool = False
    status: int = 200
    answer: bytes = b""
    received: bytes = b""


class Recording(Struct, frozen=True):
    """The messages of one route or target, the oldest first."""

    kind: Literal["route", "target"]
    name: str
    messages: Sequence[Recorded]

    def find(self, body: bytes, path: str = "") -> tuple[int, bool]:
        """Returns the index of the recorded message that is most like this one, and whether it is the same."""
        for index, item in enumerate(self.messages):
            if item.body == body and path in ("", item.path):
                return index, True
        words = _words(body, path)
        others = [_words(item.body, item.path) for item in self.messages]
        likeness = [len(words & other) / (len(words | other) or 1) for other in others]
        return likeness.index(max(likeness)), False


def _words(body: bytes, path: str) -> set[bytes]:
    return set(_WORD.findall(body + b" " + path.encode()))


class _Entry(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """One recorded message (`Recorded`) as `recording.toml` lists it: `body` and `answer` are names of files."""

    body: str = ""
    media_type: str = ""
    headers: dict[str, str] = {}
    source: dict[str, Any] = {}
    path: str = ""
    rejected: bool = False
    status: int = 200
    answer: str = ""


class _Index(Struct, forbid_unknown_fields=True):
    """The content of `recording.toml`: the recorded route or target, and its messages."""

    kind: Literal["route", "target"]
    name: str
    message: list[_Entry]


def write_recording(recording: Recording, folder: Path) -> None:
    """Writes a recording into a new or empty folder. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)

    def save(name: str, content: bytes, media_type: str) -> str:
        name += "." + next((ending for ending in _ENDINGS if ending in media_type.lower()), "txt")
        if content:
            (folder / name).write_bytes(content)
        return name if content else ""

    entries = [
        {
            **{name: getattr(item, name) for name in _Entry.__struct_fields__},
            "body": save(f"{number:03}", item.body, item.media_type),
            "answer": save(f"{number:03}-answer", item.answer, media_type_of(item.answer)),
        }
        for number, item in enumerate(recording.messages, 1)
    ]
    index = _Index(recording.kind, recording.name, msgspec.convert(entries, list[_Entry]))
    (folder / INDEX).write_text(tomlkit.dumps(msgspec.to_builtins(index)), "utf-8")


def read_recording(folder: Path) -> Recording:
    """Reads a recording from its folder. Raises ConfigError with the file and the fault."""

    def load(name: str) -> bytes:
        return (folder / name).read_bytes() if name else b""

    try:
        index = msgspec.convert(tomllib.loads((folder / INDEX).read_text("utf-8-sig")), _Index)
        messages = [
            Recorded(**{**msgspec.structs.asdict(entry), "body": load(entry.body), "answer": load(entry.answer)})
            for entry in index.message
        ]
    except (OSError, ValueError, msgspec.ValidationError) as error:
        raise ConfigError(f"{folder / INDEX} cannot be used: {error}") from error
    if not messages:
        raise ConfigError(f"{folder / INDEX} has no [[message]]")
    return Recording(index.kind, index.name, messages)


def media_type_of(body: bytes) -> str:
    """The media type of an answer, by which the bus decodes it."""
    if body.lstrip().startswith(b"<"):
        return "application/xml"
    if body.startswith(b"MSH"):
        return "x-application/hl7-v2+er7"
    try:
        msgspec.json.decode(body)
    except msgspec.DecodeError, UnicodeDecodeError:
        return "text/plain"
    return "application/json"
