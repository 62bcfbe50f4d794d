"""The paths of a connection: those that a use adds to its address, and the files that it names itself."""

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final
from urllib.parse import unquote

import msgspec

from esb.config.lint.named_files import CERTIFICATE_KEYS
from esb.config.specs.components import Place
from esb.config.toml.diagnostics import SourceMap
from esb.errors import OptionError
from esb.plugin.component import Component
from esb.plugin.declarations.reach import Reach
from esb.plugin.option_types import decode_option

_METHOD: Final = re.compile(r"(?:((?:GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS|\*)(?:,\w+)*|[A-Z]+(?= /)) +)?(.*)", re.S)
_PLACEHOLDER: Final = re.compile(r"\{[^{}]*\}")
_SERVER: Final = re.compile(r"://[^/]|:\d+$")


def join_address(base: Any, added: Mapping[str, Any], *, is_local: bool) -> str:
    """Appends the method and path that a source or target adds to the address of its connection. Raises OptionError.

    `added` has the `method`, and the path under `path` or under the key of the address. A slash or a question mark ends
    the base, so no path changes the server.
    """
    key, *others = sorted(added.keys() - {"method"}) or ["method"]
    for name, value in added.items():
        if not isinstance(value, str):
            raise OptionError(name, f"{name} must be a string", "write it in quotes")
    base_method, start = _METHOD.findall(str(base))[0]
    method, path = _METHOD.findall("" if key == "method" else added[key])[0]
    method, is_url = added.get("method") or method or base_method, "://" in start
    fixed, has_query, _ = _PLACEHOLDER.sub("x", path).partition("?")
    takes_path = isinstance(base, str) and (is_url or not start or (is_local and not _SERVER.search(start)))
    is_absolute = ":/" in fixed or (key != "path" and not is_url and added[key].startswith("/"))
    if others or not takes_path or is_absolute or ".." in re.split(r"[/\\]", unquote(fixed)):
        hint = "change the address in the connection, or write connection = false"
        raise OptionError(key, f"{key} cannot replace or leave the address of the connection", hint)
    if method and not (re.fullmatch(r"[A-Za-z,*]+", method) and start.startswith(("http", "/"))):
        raise OptionError(
            key, f'"{method}" is not a method for this connection', "write a method, such as POST, only for HTTP"
        )
    start, _, query = start.partition("?") if is_url and path else (start, "", "")
    joined = f"{start.removesuffix('/')}/{path.removeprefix('/')}" if start and fixed else start + path
    joined += f"{'&' if has_query else '?'}{query}" if query else ""
    return f"{method} {joined}" if method else joined


def move_paths(
    adapter: Component[Any],
    given: dict[str, Any],
    own: Mapping[str, Any],
    place: Place,
    origin: Place,
    source_map: SourceMap,
) -> dict[str, Any]:
    """Rebases the relative file paths of a `[connection.NAME]` at `origin` onto the folder of the source, target or
    lookup at `place` that uses it, and returns its values.

    A program, and a plugin that names neither its files nor a server, get the folder of the connection instead.
    """
    start = source_map.folder(origin)
    home = source_map.folder(("esb",) if place[0] == "lookup" else place)
    if start == home:
        return given
    reach = _read_reach(adapter, {key: item for key, item in {**own, **given}.items() if item is not False})
    is_unknown = reach.programs or (adapter.reach is None and not adapter.trusted)
    if is_unknown and adapter.calls is None and not _SERVER.search(str(given.get(adapter.name))):
        for inner, folder in ((place, start), ((*place, "do"), home), ((*place, "accepts"), home)):
            source_map.set_folder(inner, folder)
        return given
    names = {os.path.normpath(name) for name in (*reach.reads, *reach.writes) if name is not None}

    def move(value: Any, path: tuple[str, ...]) -> Any:
        if isinstance(value, Mapping):
            return {key: move(item, (*path, key)) for key, item in value.items()}
        if isinstance(value, list):
            return [move(item, path) for item in value]
        scheme, slashes, name = str(value).rpartition(":///")
        fixed = name.partition("{")[0].rpartition("/")[0] if "{" in name and path == (adapter.name,) else name
        is_file = os.path.normpath(fixed) in names or (path[0] == "tls" and path[-1] in CERTIFICATE_KEYS)
        is_dated = "/{today}" in name and any(known.startswith(name.partition("{")[0]) for known in names)
        if not (is_file or is_dated) or not isinstance(value, str) or name.startswith(("/", "secret:")):
            return value
        return scheme + slashes + os.path.relpath(start.resolve() / name, home.resolve())

    options = {adapter.name, *adapter.options.__struct_encode_fields__}
    return {key: move(item, (key,)) if key in options else item for key, item in given.items()}


def _read_reach(adapter: Component[Any], values: Mapping[str, Any]) -> Reach:
    """Returns the files and programs that an adapter would use with these raw options. The result is empty for invalid
    options, which are reported later.
    """
    options = {key: item for key, item in values.items() if key in adapter.options.__struct_encode_fields__}
    options[adapter.main] = values.get(adapter.name)
    with suppress(msgspec.ValidationError, OptionError):
        if adapter.reach is not None:
            return adapter.reach(msgspec.convert(options, adapter.options, dec_hook=decode_option))
    return Reach()
