"""`esb audit`: lists, verifies and exports the journal's chain."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import click

from esb.cli.audit_head import read_heads, save_heads, signing_keys
from esb.cli.audit_syslog import format_syslog
from esb.cli.client import call_api, load_reachable_config
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import CommandError, print_response, print_table
from esb.cli.terminal import print_json, print_line
from esb.config.model import Config
from esb.errors import counted

PAGE_RECORDS = 200
MAX_NAMED_RECORDS = 20
_INCOMPLETE = "C872 the journal of a worker or node is missing here; run the command again when all of them respond"
_FILTERS = {
    "--who": "Only records of this person.",
    "--what": 'Only records of this kind, such as "view payloads".',
    "--text": "Only records with this text in their object or reason.",
    "--since": "Only records from this time on, such as 2026-03-01T02:10:00+01:00.",
    "--until": "Only records before this time.",
}


@click.group(epilog="Example: esb audit verify")
def audit() -> None:
    """List, verify and export the journal: actions, views of payloads and refused attempts, as a hash chain."""


def _filter_options(command: Callable[..., None]) -> Callable[..., None]:
    for name, about in reversed(_FILTERS.items()):
        command = click.option(name, "q" if name == "--text" else name.removeprefix("--"), help=about)(command)
    return command


@audit.command("list", epilog='Example: esb audit list --what "refused login"')
@click.option("--limit", type=click.IntRange(1, 10_000), default=50, help="The maximum number; the newest come first.")
@_filter_options
@config_option
@table_options
def list_records(limit: int, file: Path | None, as_json: bool, **filters: str | None) -> None:
    """List the records of all stores, each with its number in the chain of its store."""
    config = load_reachable_config(file)[0]
    records = list(_read_records(config, {**filters, "newest": True}, limit))
    records.sort(key=lambda record: (record["at"], record["number"]), reverse=True)
    print_response({"records": records[:limit]}, as_json, _print_records)


def _print_records(response: Any) -> None:
    fields = ("store", "number", "at", "actor", "what", "object", "why")
    rows = [[record[name] for name in fields] for record in response["records"]]
    print_table(rows, ["store", "record", "time", "who", "action", "object", "why"])


@audit.command(epilog="Example: esb audit export --format syslog --since 2026-03-01T00:00:00Z")
@click.option(
    "--format", "form", type=click.Choice(["json", "syslog"]), default="json", help="JSON lines, or lines of RFC 5424."
)
@_filter_options
@config_option
def export(form: str, file: Path | None, **filters: str | None) -> None:
    """Print the records with their hashes, one in a line, the oldest of each store first.

    Exits with 1 when a worker or node is missing."""
    for record in _read_records(load_reachable_config(file)[0], filters):
        if form == "json":
            print_json(record)
        else:
            print_line(format_syslog(record))


def _read_records(config: Config, request: Mapping[str, Any], most: int | None = None) -> Iterator[dict[str, Any]]:
    """The records of all stores; at least `most` of each. Without `most` it ends with 1 when a store is missing."""
    positions: dict[str, str] = {}
    counts: dict[str, int] = {}
    is_complete = has_more = True
    while has_more:
        page = {**request, "after": list(positions.values()), "limit": min(most or PAGE_RECORDS, PAGE_RECORDS)}
        response = call_api(config, "GET", "/audit", page)
        is_complete, has_more = is_complete and _is_complete(response), False
        for name, store in _by_id(response).items():
            yield from ({"store": name, "host": store["host"], **record} for record in store["records"])
            counts[name] = counts.get(name, 0) + len(store["records"])
            positions[name] = f"{name}:end" if most and counts[name] >= most else store["position"]
            has_more |= positions[name] != f"{name}:end"
    if not is_complete and most is None:
        raise CommandError(_INCOMPLETE, 1)


def _by_id(response: Mapping[str, Any]) -> dict[str, Any]:
    """Each store once: two members may answer for a retired one."""
    return {store["id"]: store for store in response["stores"]}


def _is_complete(response: Mapping[str, Any]) -> bool:
    return not any(response.get(name) for name in ("absent", "alone", "others"))


@audit.command(epilog="Example: esb audit verify --save-head head.json; esb audit verify --head head.json")
@click.option("--head", type=click.Path(path_type=Path), help="Also check against this signed head.")
@click.option(
    "--save-head",
    type=click.Path(path_type=Path),
    help="If all is intact, write the signed head to this file, after a check against the head that it has.",
)
@config_option
@json_option
def verify(head: Path | None, save_head: Path | None, file: Path | None, as_json: bool) -> None:
    """Verify the chain of each store, and name the first record that was changed or removed.

    Exits with 1 when a chain is broken, or a worker or node is missing."""
    config = load_reachable_config(file)[0]
    if head is None and save_head is not None and save_head.is_file():
        head = save_head  # a new head must not replace the proof that the chain was rewritten
    keys = None if head is None and save_head is None else signing_keys(config)
    saved = {} if head is None or keys is None else read_heads(head, keys)
    response = call_api(config, "GET", "/audit/verify", {"heads": [f"{name}:{link}" for name, link in saved.items()]})
    stores = list({(store["id"], store["folder"]): store for store in response["stores"]}.values())
    missing = sorted(saved.keys() - _by_id(response).keys())
    is_intact = _is_complete(response) and not missing and not any(store["fault"] for store in stores)
    print_response({**response, "stores": stores, "missing": missing, "intact": is_intact}, as_json, _print_result)
    if not _is_complete(response):
        raise CommandError(_INCOMPLETE, 1)
    if not is_intact:
        raise SystemExit(1)
    if save_head is not None and keys is not None:
        save_heads(save_head, {store["id"]: f"{store['number']}:{store['hash']}" for store in stores}, keys)
        print_line(f"{save_head} has the signed head; keep it where nobody on this machine can change it", err=True)


def _print_result(response: Any) -> None:
    for store in response["stores"]:
        if store["fault"]:
            print_line(f"C870 store {store['id']} ({store['folder']}): {store['fault']['text']}")
            continue
        notes = [f"{counted(store['records'], 'record')}, intact"]
        notes += [f"{store['expired']} older ones were removed by retention"] if store["expired"] else []
        if redacted := store["redacted"]:
            named = ", ".join(map(str, redacted[-MAX_NAMED_RECORDS:]))
            notes.append(f"{len(redacted)} redacted: {'..., ' * (len(redacted) > MAX_NAMED_RECORDS)}{named}")
        print_line(f"store {store['id']}: {'; '.join(notes)}")
    for name in response["missing"]:
        print_line(f"C870 store {name} is in the signed head, and was not found")
