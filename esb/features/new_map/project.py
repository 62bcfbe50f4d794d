"""The files that a suggestion adds to a project: the route with its maps, its lookups, contracts and tests."""

from codecs import BOM_UTF8
from collections.abc import Callable, Iterator
from itertools import chain, count, zip_longest
from pathlib import Path
from typing import Final

from esb.config.model import Config
from esb.config.toml.writer import format_value
from esb.testing.config_tests.wanted_files import name_wanted_file
lazy from esb.features.new_map.schema_route import Given
lazy from esb.features.new_map.suggestion import Suggestion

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


def list_files(config: Config, name: str, source: Given, wanted: Given, suggestion: Suggestion) -> dict[Path, bytes]:
    """Returns the content of all files that add a suggested route: the changed configuration, then the new files."""
    folder = config.file.parent
    target = _free_name(f"{name[: _MAX_NAME_CHARS - 4]}-out", config.targets.__contains__)
    tests = _free_name(name, lambda one: any(Path(folder, "tests", one + end).exists() for end in ("", ".toml")))
    old = config.file_texts[config.file.name]
    owner = "" if config.defaults.owner else 'owner = "you@example.org"\n'
    keys = f"keys = {format_value(suggestion.keys)}\n" if suggestion.keys else ""
    accepts = f"accepts = {format_value(wanted.schema.contract)}\n" if wanted.schema else ""
    sections = [
        f'[route.{name}]\n{owner}from = {{ file = "in/{name}", done = "in/{name}/done" }}\n'
        f'do = {suggestion.steps_text}\n{keys}to = ["{target}"]\n',
        f'[target.{target}]\nfile = "out/{name}"\nname = "{{message.id}}.{suggestion.steps[-1]["write"]}"\n' + accepts,
        suggestion.maps,
        *(offer.section for offer in suggestion.lookups),
    ]
    added = "\n\n" + "\n".join(sections)
    text = old.rstrip() + (added.replace("\n", "\r\n") if "\r\n" in old else added)
    has_bom = config.file.exists() and config.file.read_bytes().startswith(BOM_UTF8)
    files = {config.file: text.encode("utf-8-sig" if has_bom else "utf-8")}
    files |= {folder / "lookups" / offer.file: offer.keys[0].csv.encode() for offer in suggestion.lookups}
    files |= {folder / "tests" / path: content for path, content in _list_tests(name, target, tests, source, wanted)}
    for schema in filter(None, (source.schema, wanted.schema)):
        files |= {folder / path: content for path, content in schema.files.items() if not (folder / path).exists()}
    return files


def _free_name(wish: str, is_taken: Callable[[str], bool]) -> str:
    return next(name for name in chain([wish], (f"{wish}-{number}" for number in count(2))) if not is_taken(name))


def _list_tests(route: str, target: str, folder: str, sources: Given, results: Given) -> Iterator[tuple[str, bytes]]:
    """Yields the test files of a suggested route: the samples, and a TOML file with a test for each input.

    A test expects the whole wanted sample, or else a result that the target accepts.
    """
    tests = []
    for at, (source, wanted) in enumerate(zip_longest(sources.samples, results.samples), 1):
        number = str(at) if at > 1 else ""
        given = f"{folder}/from{number}.{source.format}"
        aim = "a valid result"
        expect = f"delivered.{target} = 1"
        yield given, source.content
        if wanted is not None:
            yield (expected := f"{folder}/want{number}.{wanted.format}"), wanted.content
            aim = wanted.name
            expect = f"bodies.{target} = {format_value(name_wanted_file(expected))}"
        title = f"{route}: {source.name} becomes {aim}" + (f" (pair {at})" if number else "")
        tests.append(
            f'[[test]]\nname = {format_value(title)}\nroute = "{route}"\n'
            f'given = {{ file = "{given}" }}\nexpect.{expect}\n'
        )
    if tests:
        yield f"{folder}.toml", "\n".join(tests).encode()
