"""Reads the files with wanted results, `bodies = { erp = { file = "want.json" } }`.

Their content becomes a part of `expect`, which is sent as JSON. So a running bus reads no file that a request names."""

import base64
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.specs.checks import ScenarioSpec

_CONTENT_KEY: Final = "#content of the file"
_FLAGS: Final = ("exact", "order")


def folder_of_test(config: Config, spec: ScenarioSpec) -> Path:
    """The folder of the file that has the test."""
    folder: Path = config.folder if config.source_map is None else config.source_map.folder(spec.place)
    return folder


def with_wanted_files[T: ScenarioSpec](config: Config, spec: T) -> T:
    """The test with the content of each wanted file that exists. Raises OSError."""
    folder = folder_of_test(config, spec)
    expect = dict(spec.expect)
    if "bodies" in expect:
        expect["bodies"] = {
            target: [_with_content(item, folder) for item in (wanted if isinstance(wanted, list) else [wanted])]
            for target, wanted in expect["bodies"].items()
        }
    reply = expect.get("reply")
    if isinstance(reply, Mapping) and "body" in reply:
        expect["reply"] = {**reply, "body": _with_content(reply["body"], folder)}
    return replace(spec, expect=expect)


def names_file(wanted: Any) -> bool:
    """Whether a wanted body has the form `{ file = NAME }`, with or without `exact` and `order`."""
    if not isinstance(wanted, Mapping) or not wanted.keys() <= {"file", *_FLAGS}:
        return False
    return isinstance(wanted.get("file"), str) and all(isinstance(wanted.get(flag, False), bool) for flag in _FLAGS)


def name_wanted_file(file: str) -> dict[str, Any]:
    """Returns the `expect` entry of a generated test that compares a body with this file: `{ file = NAME }`.

    For XML and CSV it demands the same order.
    """
    return {"file": file, "order": True} if file.endswith((".xml", ".csv")) else {"file": file}


def split_content(wanted: Any) -> tuple[Any, bytes | None]:
    """Splits a test's expected body into the entry as it is written, and the content of the file that it names, or
    None.
    """
    if not isinstance(wanted, Mapping) or _CONTENT_KEY not in wanted:
        return wanted, None
    return {key: value for key, value in wanted.items() if key != _CONTENT_KEY}, base64.b64decode(wanted[_CONTENT_KEY])


def _with_content(wanted: Any, folder: Path) -> Any:
    if not names_file(wanted):
        return wanted
    file = folder / wanted["file"]
    # Path.is_file raises for a long name, which may be the value of a field.
    if not os.path.isfile(file):  # noqa: PTH113
        return wanted
    return {**wanted, _CONTENT_KEY: base64.b64encode(file.read_bytes()).decode()}
