"""The templates of the page, with their filters and functions.

"tables/grid.html" is `templates/grid.html` of the feature `tables`. The page's own templates have no prefix."""

import hashlib
import shlex
from collections.abc import Mapping
from datetime import tzinfo
from functools import cache, lru_cache
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlencode

lazy import jinja2
lazy from jinja2.runtime import Context

from esb import remedies
from esb.admin.held.body_editing import readable_text
from esb.admin.messages.message_words import format_name
from esb.errors import capitalize
from esb.features.page import formats
from esb.features.page.states import name_ending, show_state, without_held_kinds
from esb.hooks import list_features
from esb.redaction import printable

STATIC_PATH: Final = "/static/"


def url(path: str, /, *segments: object, **query: object) -> str:
    """Builds an address within the web page.

    Segments and query are quoted, and empty values of the query are left out.
    """
    given = {name: value for name, value in query.items() if value not in (None, "")}
    address = "/".join([path, *(quote(str(item), safe="", errors="backslashreplace") for item in segments)])
    return f"{address}?{urlencode(given, doseq=True, errors='backslashreplace')}" if given else address


def command(*words: object) -> str:
    """Builds an `esb` command line from these words, quoted for a shell. Empty words are left out."""
    return shlex.join(["esb", *(str(word) for word in words if word not in (None, ""))])


def _find_folders(name: str) -> dict[str, Path]:
    """The folder with this name of each feature that has one."""
    folders = {feature: Path(__file__).parents[1] / feature / name for feature in list_features()}
    return {feature: folder for feature, folder in folders.items() if folder.is_dir()}


@cache
def read_static_files() -> Mapping[str, bytes]:
    """The style sheets, scripts and pictures of all features, by name."""
    return {path.name: path.read_bytes() for folder in _find_folders("static").values() for path in folder.iterdir()}


@cache
def static_url(name: str) -> str:
    """Returns the address of a style sheet, script or picture.

    The address changes with the content, so that browsers may keep the file.
    """
    return f"{STATIC_PATH}{name}?v={hashlib.sha256(read_static_files()[name]).hexdigest()[:10]}"


def _age(context: Context, moment: formats.Moment) -> str:
    return formats.format_age(moment, context["now"])


def _elapsed(context: Context, moment: formats.Moment) -> str:
    return formats.format_duration(int(context["now"] - formats.to_seconds(moment)))


def _moment(context: Context, moment: formats.Moment) -> str:
    return formats.format_moment(moment, context["zone"])


@cache
def _environment() -> jinja2.Environment:
    loaders = {feature: jinja2.FileSystemLoader(folder) for feature, folder in _find_folders("templates").items()}
    environment = jinja2.Environment(
        loader=jinja2.ChoiceLoader([loaders["page"], jinja2.PrefixLoader(loaders)]),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    environment.globals.update(url=url, command=command, static_url=static_url, remember=lru_cache(None, typed=True))
    environment.globals["bus_actions"] = remedies
    environment.filters.update(
        number=formats.format_number,
        percent=formats.format_percent,
        size=formats.format_size,
        curve=formats.format_curve,
        show_state=show_state,
        name_ending=name_ending,
        without_held_kinds=without_held_kinds,
        key_name=format_name,
        split_at_ids=formats.split_at_ids,
        largest=max,
        printable=printable,
        sentence=capitalize,
        duration=formats.format_duration,
        counted=formats.format_count,
        age=jinja2.pass_context(_age),
        elapsed=jinja2.pass_context(_elapsed),
        moment=jinja2.pass_context(_moment),
        indent_json=formats.indent_json,
        body_text=readable_text,
    )
    return environment


def render(template: str, /, *, now: float, zone: tzinfo, **values: Any) -> str:
    """A template as HTML. File names that are not UTF-8 may be in reasons; they are shown with escapes."""
    text = _environment().get_template(template).render({"page_request": None, "now": now, "zone": zone, **values})
    return text.encode("utf-8", "backslashreplace").decode()
