"""The files that a suggestion adds to a project: the route with its maps, the tables of its lookups, and its tests."""

from __future__ import annotations

from codecs import BOM_UTF8
from collections.abc import Callable, Iterator, Sequence
from itertools import chain, count
from pathlib import Path
from typing import TYPE_CHECKING, Final

from esb.config.model import Config
from esb.config.toml.writer import format_value
from esb.features.new_map.samples import Sample

if TYPE_CHECKING:
    from esb.features.new_map.suggestion import Suggestion

NEW_PROJECT: Final = """\
# The routes of this bus. Edit them, then `esb check`, `esb test`, `esb apply`. Every key: esb docs configuration.
esb = 2

[bus]
admin = "local"  # the web page, on this machine only: esb page
time_zone = "{time_zone}"

[defaults]
owner = "you@example.org"  # who is responsible
"""
_MAX_NAME_CHARS: Final = 44


def list_files(
    config: Config, name: str, pairs: Sequence[tuple[Sample, Sample]], suggestion: Suggestion
) -> dict[Path, bytes]:
    """The content of each file, the configuration first. All other files are new."""
    folder = config.file.parent
    target = _free_name(f"{name[: _MAX_NAME_CHARS - 4]}-out", config.targets.__contains__)
    tests = _free_name(name, lambda one: any(Path(folder, "tests", one + end).exists() for end in ("", ".toml")))
    old = config.file_texts[config.file.name]
    owner = "" if config.defaults.owner else 'owner = "you@example.org"\n'
    keys = f"keys = {format_value(suggestion.keys)}\n" if suggestion.keys else ""
    sections = [
        f'[route.{name}]\n{owner}from = {{ file = "in/{name}", done = "in/{name}/done" }}\n'
        f'do = {suggestion.steps_text}\n{keys}to = ["{target}"]\n',
        f'[target.{target}]\nfile = "out/{name}"\nname = "{{message.id}}.{pairs[0][1].format}"\n',
        suggestion.maps,
        *(offer.section for offer in suggestion.lookups),
    ]
    added = "\n\n" + "\n".join(sections)
    text = old.rstrip() + (added.replace("\n", "\r\n") if "\r\n" in old else added)
    has_bom = config.file.exists() and config.file.read_bytes().startswith(BOM_UTF8)
    files = {config.file: text.encode("utf-8-sig" if has_bom else "utf-8")}
    files |= {folder / "lookups" / offer.file: offer.keys[0].csv.encode() for offer in suggestion.lookups}
    files |= {folder / "tests" / path: content for path, content in _list_tests(name, target, tests, pairs)}
    return files


def _free_name(wish: str, is_taken: Callable[[str], bool]) -> str:
    return next(name for name in chain([wish], (f"{wish}-{number}" for number in count(2))) if not is_taken(name))


def _list_tests(
    route: str, target: str, folder: str, pairs: Sequence[tuple[Sample, Sample]]
) -> Iterator[tuple[str, bytes]]:
    """The samples and a test for each pair. It expects the whole wanted sample, so it fails while a gap is open."""
    tests = []
    for at, (source, wanted) in enumerate(pairs, 1):
        number = str(at) if at > 1 else ""
        given, expected = f"{folder}/from{number}.{source.format}", f"{folder}/want{number}.{wanted.format}"
        yield from {given: source.content, expected: wanted.content}.items()
        title = f"{route}: {source.name} becomes {wanted.name}" + (f" (pair {at})" if number else "")
        tests.append(
            f'[[test]]\nname = {format_value(title)}\nroute = "{route}"\n'
            f'given = {{ file = "{given}" }}\nexpect.bodies.{target} = {{ file = "{expected}" }}\n'
        )
    yield f"{folder}.toml", "\n".join(tests).encode()
