"""`esb audit`: lists, verifies and exports the journal's chain."""

import hmac
import json
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, Unpack

import click
import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.plain_values import format_time
from esb.cli.bus_config import find_bus, load_reachable_config
from esb.cli.client import call_api
from esb.cli.connection import BusConfig
from esb.cli.options import combine_options, config_option, json_option, table_options
from esb.cli.output import CommandError, as_command_errors, print_response, print_table
from esb.cli.terminal import print_json, print_line, print_lines
from esb.config.durable_write import write_whole
from esb.errors import counted
from esb.keys import Key, Keys, parse_keys
from esb.redaction import Secrets
lazy from esb.admin.monitoring.audit import StoreRecord, VerifiedStore, verify_chains
lazy from esb.admin.monitoring.audit import list_records as list_records_handler
lazy from esb.admin.request_types import RecordsRequest, VerifyRequest
lazy from esb.config.model import Config

_LOG_AUDIT: Final = 13
_WARNING = 4
_INFORMATIONAL = 6
_MAX_SEQUENCE: Final = 2**31 - 1

MAX_HEAD_BYTES: Final = 1_000_000

PAGE_RECORDS = 200
MAX_NAMED_RECORDS = 20
_INCOMPLETE = "C872 the audit log of a worker or node is missing here. Run the command again when all of them respond"
_filter_options = combine_options(
    click.option("--who", help="Only records of this person."),
    click.option("--what", help='Only records of this kind, such as "view payloads".'),
    click.option("--text", "q", help="Only records with this text in their object or reason."),
    click.option("--since", help="Only records from this time on, such as 3d or 2026-03-01T02:10:00+01:00."),
    click.option("--until", help="Only records before this time."),
)


def format_syslog(record: StoreRecord) -> str:
    """Formats an audit record as a syslog line (RFC 5424) of printable ASCII.

    The message is the record as JSON, with its long fields last, because receivers cut long lines. Structured data of
    esb's own would need an enterprise number.
    """
    priority = 8 * _LOG_AUDIT + (_WARNING if record["what"].startswith("refused ") else _INFORMATIONAL)
    number = record["number"]
    data = f'[meta sequenceId="{(number - 1) % _MAX_SEQUENCE + 1}"]' if number > 0 else "-"
    names = [_name(record["host"], 255), "esb", _name(record["store"], 128), _name(record["what"], 32)]
    message = json.dumps(record, separators=(",", ":")).replace("\x7f", "\\u007f")
    return f"<{priority}>1 {record['at']} {' '.join(names)} {data} {message}"


def _name(text: str, most: int) -> str:
    """Turns a text into a field of a syslog header: printable ASCII without spaces, of at most `most` characters."""
    return re.sub(r"[^!-~]", "-", text)[:most] or "-"


class SignedHead(Struct, frozen=True, forbid_unknown_fields=True):
    """The newest link of each store's audit chain, signed so that a later rewrite of the chain can be detected.

    `stores` has `NUMBER:HASH` by the id of each store. `key` is the id of the key.
    """

    at: str
    stores: dict[str, str]
    key: str
    signature: str = ""

    def sign(self, key: Key) -> str:
        content = msgspec.json.encode([self.at, self.stores], order="sorted")
        return hmac.new(key.derive("audit head"), content, "sha256").hexdigest()


def signing_keys(config: Config) -> Keys:
    """The keys of `[bus] audit_key`. Ends with 2 without them."""
    name = config.bus.audit_key
    if name is None:
        raise CommandError(
            'C871 there is no key to sign the head of the audit log with. Write audit_key = "secret:NAME" under [bus]',
            2,
        )
    with as_command_errors():
        return parse_keys(Secrets(config.secrets, config.folder).read(name), name)


def save_heads(file: Path, stores: Mapping[str, str], keys: Keys) -> None:
    """Signs the heads of the audit chains, and writes them to a file. Ends with 2 if the file cannot be written."""
    head = SignedHead(format_time(time.time()), dict(stores), keys.current.id)
    content = msgspec.json.encode(replace(head, signature=head.sign(keys.current)))
    if file.exists() and not file.is_file():
        raise CommandError(f"C871 {file} is not a file", 2)
    try:
        write_whole(file.resolve(), msgspec.json.format(content) + b"\n")
    except OSError as error:
        raise CommandError(f"C871 {file} cannot be written: {error.strerror}", 2) from error


def read_heads(file: Path, keys: Keys) -> Mapping[str, str]:
    """Reads the signed heads of the audit chains from a file. Ends with 2 if it is no such file, and with 1 if its
    signature is wrong.
    """
    try:
        with file.open("rb") as opened:
            head = msgspec.json.decode(opened.read(MAX_HEAD_BYTES).decode("utf-8-sig"), type=SignedHead)
    except OSError as error:
        raise CommandError(f"C871 {file} cannot be read: {error.strerror}", 2) from error
    except (ValueError, msgspec.DecodeError) as error:
        raise CommandError(f"C871 {file} is not a file of esb audit verify --save-head: {error}", 2) from error
    key = keys.find(head.key)
    if key is None:
        raise CommandError(f"C871 {file} is signed with the key {head.key:.8}, which [bus] audit_key lacks", 1)
    if not hmac.compare_digest(head.sign(key).encode(), head.signature.encode()):
        raise CommandError(f"C871 {file} was changed after it was signed", 1)
    return head.stores


@click.group(epilog="Example: esb audit verify")
def audit() -> None:
    """List, verify and export the audit log: actions, views of payloads and refused attempts, as a hash chain."""


@audit.command("list", epilog='Example: esb audit list --what "refused login"')
@click.option("--limit", type=click.IntRange(1, 10_000), default=50, help="The maximum number; the newest come first.")
@_filter_options
@config_option
@table_options
def list_records(file: Path | None, as_json: bool, **filters: Unpack[RecordsRequest]) -> None:
    """List the records of all stores, each with its number in the chain of its store."""
    config = find_bus(file)[0]
    limit = filters["limit"]
    records = list(_read_records(config, {**filters, "newest": "1"}, limit))
    records.sort(key=lambda record: (record["at"], record["number"]), reverse=True)
    print_response({"records": records[:limit]}, as_json, _print_records)


def _print_records(response: Mapping[str, list[StoreRecord]]) -> None:
    fields: Final = ("store", "number", "at", "actor", "what", "object", "why")
    rows = [[record[name] for name in fields] for record in response["records"]]
    print_table(rows, ["store", "record", "time", "who", "action", "object", "why"])


@audit.command(epilog="Example: esb audit export --format syslog --since 2026-03-01T00:00:00Z")
@click.option(
    "--format", "form", type=click.Choice(["json", "syslog"]), default="json", help="JSON lines, or lines of RFC 5424."
)
@_filter_options
@config_option
def export(form: str, file: Path | None, **filters: Unpack[RecordsRequest]) -> None:
    """Print the records with their hashes, one in a line, the oldest of each store first.

    Exits with 1 when a worker or node is missing."""
    for record in _read_records(find_bus(file)[0], filters):
        if form == "json":
            print_json(record)
        else:
            print_line(format_syslog(record))


def _read_records(config: BusConfig, request: RecordsRequest, most: int | None = None) -> Iterator[StoreRecord]:
    """Yields the audit records of all stores, page by page. It stops reading a store after `most` records or more.

    Without `most`, it ends with 1 if a store is missing.
    """
    positions: dict[str, str] = {}
    counts: dict[str, int] = {}
    is_complete = has_more = True
    while has_more:
        page: RecordsRequest = {
            **request,
            "after": list(positions.values()),
            "limit": min(most or PAGE_RECORDS, PAGE_RECORDS),
        }
        response = call_api(config, list_records_handler, page)
        is_complete, has_more = is_complete and _is_complete(response), False
        for name, store in {store["id"]: store for store in response["stores"]}.items():
            for record in store["records"]:
                yield {"store": name, "host": store["host"], **record}
            counts[name] = counts.get(name, 0) + len(store["records"])
            positions[name] = f"{name}:end" if most and counts[name] >= most else store["position"]
            has_more |= positions[name] != f"{name}:end"
    if not is_complete and most is None:
        raise CommandError(_INCOMPLETE, 1)


def _is_complete(response: Mapping[str, object]) -> bool:
    return not any(response.get(name) for name in ("absent", "alone", "others"))


@audit.command(epilog="Example: esb audit verify --save-head head.json; esb audit verify --head head.json")
@click.option(
    "--head",
    type=click.Path(path_type=Path),
    help="Also check against the signed head that --save-head has written to this file.",
)
@click.option(
    "--save-head",
    type=click.Path(path_type=Path),
    help="Check against the head in this file. If all is intact, write the new signed head to it.",
)
@config_option
@json_option
def verify(head: Path | None, save_head: Path | None, file: Path | None, as_json: bool) -> None:
    """Verify the chain of each store, and name the first record that was changed or removed.

    Exits with 1 when a chain is broken, or a worker or node is missing."""
    if head is None and save_head is not None and save_head.is_file():
        head = save_head  # a new head must not replace the proof that the chain was rewritten
    signing = None if head is None and save_head is None else load_reachable_config(file)[0]
    keys = None if signing is None else signing_keys(signing)
    saved = {} if head is None or keys is None else read_heads(head, keys)
    response = call_api(
        signing or file, verify_chains, VerifyRequest(heads=[f"{name}:{link}" for name, link in saved.items()])
    )
    stores: list[VerifiedStore] = list({(store["id"], store["folder"]): store for store in response["stores"]}.values())
    missing: list[str] = sorted(saved.keys() - {store["id"] for store in stores})
    is_intact: bool = _is_complete(response) and not missing and not any(store["fault"] for store in stores)
    print_response(
        {**response, "stores": stores, "missing": missing, "intact": is_intact},
        as_json,
        lambda _: _print_result(stores, missing),
    )
    if not _is_complete(response):
        raise CommandError(_INCOMPLETE, 1)
    if not is_intact:
        raise SystemExit(1)
    if save_head is not None and keys is not None:
        save_heads(save_head, {store["id"]: f"{store['number']}:{store['hash']}" for store in stores}, keys)
        print_line(f"{save_head} has the signed head. Keep it where nobody on this machine can change it", err=True)


def _print_result(stores: Sequence[VerifiedStore], missing: Sequence[str]) -> None:
    for store in stores:
        if store["fault"]:
            print_line(f"C870 store {store['id']} ({store['folder']}): {store['fault']['text']}")
            continue
        notes = [f"{counted(store['records'], 'record')}, intact"]
        notes += [f"{store['expired']} older ones were removed by retention"] if store["expired"] else []
        if redacted := store["redacted"]:
            named = ", ".join(map(str, redacted[-MAX_NAMED_RECORDS:]))
            notes.append(f"{len(redacted)} redacted: {'..., ' * (len(redacted) > MAX_NAMED_RECORDS)}{named}")
        print_line(f"store {store['id']}: {'; '.join(notes)}")
    print_lines(f"C870 store {name} is in the signed head, and was not found" for name in missing)
