"""Fills the blocks of keys in the manual from the Structs and words.toml: each key with type, default and example.

A page asks for a block with `<!-- keys: source.file target.file -->` and `<!-- end -->`. The names are sections of
words.toml, `login.KIND`, or `index` for the list of all parts."""

import os
import re
import shlex
import sys
import types
import typing
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal, get_args, get_origin

import msgspec
from msgspec import NODEFAULT, Struct
from msgspec.structs import fields

from esb.config.policies import alerts, retry
from esb.config.sections.access.logins import LOGIN_KEYS, missing_login_keys
from esb.config.sections.tables.decisions import DecisionOptions
from esb.config.sections.tables.lookups import LookupOptions
from esb.config.specs.access import GroupSpec, UserSpec
from esb.config.specs.bus import BusSettings, Canary, Listener, OutboxLimits, TlsOptions, Tracing
from esb.config.specs.components import OutcomeSpec
from esb.config.specs.routes import Defaults, PolicySpec, Retention, TemplateParameter, TemplateSpec, TopicSpec
from esb.config.specs.targets import AskFirst, BatchSpec
from esb.config.tools.words import read_words
from esb.network.tls import Tls
from esb.plugin import option_types as units
from esb.plugin.component import Component
from esb.plugin.extras import EXTRAS
from esb.plugin.registry import Registry, load_plugins

_UNITS: Final = {
    units.Duration: "duration",
    units.DurationOrOff: "duration",
    units.Size: "size",
    units.Rate: "rate",
    units.Percent: "percent",
    units.Expression: "expression",
    units.Template: "string with `{CEL}`",
    units.ChoiceTemplate: "string with `{CEL}`",
    units.RequestTemplate: "string with `{CEL}`, or a map",
    units.NumberTemplate: "integer, or string with `{CEL}`",
    units.DurationTemplate: "duration with `{CEL}`",
    units.UrlTemplate: "URL with `{CEL}`",
    units.HeaderTemplate: "header with `{CEL}`",
    units.FilterTemplate: "LDAP filter with `{CEL}`",
    units.HtmlTemplate: "HTML with `{CEL}`",
    units.TopicTemplate: "topic with `{CEL}`",
    units.FolderTemplate: "folder with `{CEL}`",
    units.NameTemplate: "file name with `{CEL}`",
    units.Secret: "`secret:NAME`",
    units.Encoding: "encoding",
    units.DateFormat: "date format",
    str: "string",
    int: "integer",
    float: "number",
    bool: "true or false",
    type(None): "",
    Any: "anything",
    OutcomeSpec: "outcome",
}
SECTIONS: Final[Mapping[str, type[Struct]]] = {
    "bus": BusSettings,
    "bus.outbox": OutboxLimits,
    "bus.tracing": Tracing,
    "bus.canary": Canary,
    "defaults": Defaults,
    "retain": Retention,
    "batch": BatchSpec,
    "ask_first": AskFirst,
    "listener": Listener,
    "listener.tls": TlsOptions,
    "tls": Tls,
    "retry.transient": retry.TransientPolicy,
    "retry.throttled": retry.ThrottledPolicy,
    "retry.auth": retry.AuthPolicy,
    "retry.permanent": retry.PermanentPolicy,
    "retry.unknown": retry.UnknownPolicy,
    "retry.fault": retry.FaultPolicy,
    "user": UserSpec,
    "group": GroupSpec,
    "alert": alerts.AlertSpec,
    "alert.escalate": alerts.Escalation,
    "notify": alerts.Channel,
    "lookup": LookupOptions,
    "decision": DecisionOptions,
    "policy": PolicySpec,
    "topic": TopicSpec,
    "template": TemplateSpec,
    "template.params": TemplateParameter,
}
"""The sections of words.toml whose types and defaults are those of a Struct."""
_MODELS: Final = {
    "Source `ftp`": ("source.sftp", "[the source `sftp`](adapters/sftp.md#source-sftp)"),
    "Target `ftp`": ("target.sftp", "[the target `sftp`](adapters/sftp.md#target-sftp)"),
    "Source `smb`": ("source.sftp", "[the source `sftp`](adapters/sftp.md#source-sftp)"),
    "Target `smb`": ("target.sftp", "[the target `sftp`](adapters/sftp.md#target-sftp)"),
    "Source `s3`": ("source.sftp", "[the source `sftp`](adapters/sftp.md#source-sftp)"),
    "Source `smtp`": ("source.imap", "[the source `imap`](adapters/mail.md#source-imap)"),
    "Source `serial`": ("source.tcp", "[the source `tcp`](adapters/tcp.md#source-tcp)"),
    "Target `serial`": ("target.tcp", "[the target `tcp`](adapters/tcp.md#target-tcp)"),
    "Shared keys of `s3`": ("source.sqs", "[`sqs`](adapters/sqs.md#shared-keys-of-sqs-and-eventbridge)"),
    "Format `avro`": ("codec.json_schema", "[`json_schema`](formats/schema-registry.md#format-json_schema)"),
    "Format `protobuf`": ("codec.json_schema", "[`json_schema`](formats/schema-registry.md#format-json_schema)"),
}
"""By the title of a table: the component that describes many of the same keys, and the link to its table."""
BLOCK: Final = re.compile(r"<!-- keys: (.+?) -->\n.*?<!-- end -->", re.DOTALL)
_LINK: Final = re.compile(r"(?<=\]\()[^)#:\s]+(?=[#)])")
_KINDS: Final = {"source": "Source", "target": "Target", "codec": "Format", "step": "Step", "login": "Login"}


def format_type(kind: Any) -> str:
    """A type in words."""
    if kind in _UNITS:
        return _UNITS[kind]
    origin = get_origin(kind)
    if origin is Literal:
        return " or ".join("`false`" if item is False else f"`{_escape(item)}`" for item in get_args(kind))
    if origin in (typing.Union, types.UnionType):
        return " or ".join(dict.fromkeys(filter(None, (format_type(item) for item in get_args(kind)))))
    if origin in (tuple, list):
        return re.sub(r"^(list of (?:string|integer))\b", r"\1s", f"list of {format_type(get_args(kind)[0])}")
    if origin is not None and isinstance(origin, type) and issubclass(origin, Mapping):
        return f"`{{ name = ... }}`, values: {format_type(get_args(kind)[1])}"
    return (
        "`{ key = value }`"
        if isinstance(kind, type) and issubclass(kind, Struct)
        else getattr(kind, "__name__", str(kind))
    )


def _escape(value: Any) -> str:
    """A string as TOML writes it in double quotes: line breaks become visible."""
    return msgspec.json.encode(str(value)).decode()[1:-1]


def format_default(value: Any) -> str:
    """A default value as the configuration writes it; "" for none."""
    match value:
        case None | "" | ():
            return ""
        case bool():
            return f"`{str(value).lower()}`"
        case OutcomeSpec():
            return f'`"{value.kind}"`'
        case Struct():
            return "the defaults of its keys"
        case units.Duration() | units.Size() | units.Rate() | units.Percent() | str():
            return f'`"{_escape(value)}"`'
        case list() | tuple():
            return f"`[{', '.join(format_default(item).strip('`') for item in value)}]`" if value else ""
        case dict():
            return f"`{value}`" if value else ""
        case _:
            return f"`{value:g}`" if isinstance(value, float) else f"`{value}`"


def describe_keys(kind: type[Struct]) -> Mapping[str, tuple[str, str]]:
    """The type and the default of each key of a Struct."""
    keys: dict[str, tuple[str, str]] = {}
    hints = typing.get_type_hints(kind)
    for field in fields(kind):
        value = field.default
        if value is NODEFAULT and field.default_factory is not NODEFAULT:
            value = field.default_factory()
        keys[field.encode_name] = (
            format_type(hints[field.name]),
            "required" if field.required else format_default(value),
        )
    return keys


def _format_row(key: str, kind: str, preset: str, word: Mapping[str, str]) -> str:
    example = f"`{word['example']}`" if word.get("example") else ""
    cells = (f"`{key}`", kind, preset, example, word.get("about", ""))
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |"


def _format_table(rows: Iterable[str]) -> str:
    return "\n".join(["| key | type | default | example | purpose |", "| --- | --- | --- | --- | --- |", *rows])


def _section_rows(name: str) -> list[str]:
    """Raises KeyError for a key without an entry in words.toml."""
    words = read_words()[name]
    types = describe_keys(SECTIONS[name]) if name in SECTIONS else {}
    if missing := [key for key in types if key not in words]:
        raise KeyError(f"words.toml: [{name}] has no entry for {', '.join(missing)}")
    return [
        _format_row(key, *types.get(key, (word.get("type", ""), word.get("default", ""))), word)
        for key, word in words.items()
    ]


def _login_rows(kind: str) -> list[str]:
    """The keys of `[auth.NAME]` for one kind. An entry such as `about_ldap` replaces `about` for that kind."""
    required = {kind, *missing_login_keys(kind, {kind: ""})}
    rows = []
    for key, entry in read_words()["auth"].items():
        if key in LOGIN_KEYS[kind]:
            word = {field: entry.get(f"{field}_{kind}", text) for field, text in entry.items()}
            rows.append(_format_row(key, word["type"], "required" if key in required else word["default"], word))
    return rows


def _component_rows(item: Component[Any]) -> list[str]:
    words = read_words()[f"{item.kind}.{item.name}"]
    rows = []
    for field, (kind, preset) in describe_keys(item.options).items():
        key = item.name if field == item.main else field
        if field != "codec_options" and not (item.kind == "codec" and field == item.main):
            rows.append(_format_row(key, kind, preset or words[key].get("default", ""), words[key]))
    return rows


def _format_keys(title: str, rows: Sequence[str], components: Mapping[str, Component[Any]]) -> str:
    """The table with this title. Keys that its model describes in the same words are only named, with a link."""
    if title not in _MODELS:
        return _format_table(rows)
    model, link = _MODELS[title]
    model_rows = _component_rows(components[model])
    own = [row for row in rows if row not in model_rows]
    same_keys = ", ".join(row.split()[1] for row in rows if row in model_rows)
    sentence = f"These keys are the same as for {link}: {same_keys}."
    return f"{_format_table(own)}\n\n{sentence}" if own else sentence


def _format_components(names: Sequence[str], components: Mapping[str, Component[Any]]) -> str:
    """A table for each component. Keys that are the same in all of them get one table, if there are several."""
    items = [components[name] for name in names]
    rows = [_component_rows(item) for item in items]
    shared = [row for row in rows[0] if all(row in others for others in rows)]
    shared = shared if len(items) > 1 and len(shared) > 2 else []
    parts = []
    for item, own in zip(items, rows, strict=True):
        title = f"{_KINDS[item.kind]} `{item.name}`"
        parts.append(f"### {title}")
        parts += [f"Needs `pip install {shlex.join(EXTRAS[extra])}`." for extra in sorted(set(item.needs.values()))]
        own = [row for row in own if row not in shared]
        without_table = "All its keys are in the shared table below." if shared else "It has no keys."
        parts.append(_format_keys(title, own, components) if own else without_table)
    if shared:
        title = "Shared keys of " + " and ".join(dict.fromkeys(f"`{item.name}`" for item in items))
        parts += [f"### {title}", _format_keys(title, shared, components)]
    return "\n\n".join(parts)


def _format_index(places: Mapping[str, Path], folder: Path) -> str:
    lines = ["| kind | names |", "| --- | --- |"]
    for kind, title in _KINDS.items():
        names = sorted(name.partition(".")[2] for name in places if name.startswith(f"{kind}."))
        links = (f"[`{name}`]({places[f'{kind}.{name}'].relative_to(folder)}#{title.lower()}-{name})" for name in names)
        lines.append(f"| {title.lower()}s | {', '.join(links)} |")
    return "\n".join(lines)


def _format_block(names: Sequence[str], registry: Registry) -> str:
    """Sources, targets and formats bring their headings. All other blocks are one table below a heading of the page."""
    components = {f"{kind}.{name}": item for (kind, name), item in registry.components.items()}
    kind, _, name = names[0].partition(".")
    if kind == "login":
        return _format_table(_login_rows(name))
    if names[0] not in components:
        return _format_table(_section_rows(names[0]))
    if kind == "step":
        return _format_table(_component_rows(components[names[0]]))
    return _format_components(names, components)


def fill_pages(folder: Path, registry: Registry) -> dict[Path, str]:
    """The new text of each page of the reference that has blocks. Links in words.toml start at `folder`."""
    texts = {page: text for page in sorted(folder.rglob("*.md")) if BLOCK.search(text := page.read_text("utf-8"))}
    places = {name: page for page, text in texts.items() for names in BLOCK.findall(text) for name in names.split()}

    def fill(page: Path, block: re.Match[str]) -> str:
        text = _format_index(places, folder) if block[1] == "index" else _format_block(block[1].split(), registry)
        text = _LINK.sub(lambda link: os.path.relpath(folder / link[0], page.parent), text)
        return f"<!-- keys: {block[1]} -->\n\n{text}\n\n<!-- end -->"

    return {page: BLOCK.sub(partial(fill, page), text) for page, text in texts.items()}


if __name__ == "__main__":
    for path, filled in fill_pages(Path(sys.argv[1]), load_plugins()).items():
        path.write_text(filled, "utf-8")
