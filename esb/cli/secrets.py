"""`esb key` and `esb secrets`: create API keys, and list secrets without their values."""

from pathlib import Path
from typing import TypedDict

import click

from esb.auth.auths import new_key
from esb.cli.config_files import load_config
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import CommandError, print_response, print_table
from esb.cli.terminal import print_line
from esb.clock import SystemClock
from esb.config.key_files import parse_expiry
from esb.config.lint.trial_open import distinct_steps
from esb.config.model import Config
from esb.errors import ConfigError, EsbError
from esb.keys import parse_keys
from esb.redaction import Secrets

SecretRow = TypedDict("SecretRow", {"name": str, "from": str, "state": str})


@click.group(epilog="Example: esb key new partners acme")
def key() -> None:
    """Create API keys for callers."""


@key.command("new", epilog="Example: esb key new partners acme")
@click.argument("auth")
@click.argument("name")
@click.option("--expires", default="", help="The last day of the key, such as 2027-01-01. Default: no end.")
@config_option
@json_option
def new(auth: str, name: str, expires: str, file: Path | None, as_json: bool) -> None:
    """Create a key for a caller of [auth.AUTH] and add it to the key file. The key is shown only once."""
    config, _ = load_config(file)
    spec = config.auth.get(auth)
    if spec is None or spec.kind != "api-key":
        raise CommandError(f'there is no [auth.{auth}] with api-key = "file:..."', 2)
    try:
        text, line = new_key(name, expires)
    except (ConfigError, ValueError) as error:
        raise CommandError(str(error), 2) from error
    if expires and parse_expiry(expires) <= SystemClock().now():
        raise CommandError(f"{expires} is in the past: the key would be invalid", 2)
    path: Path = config.folder / spec.value.removeprefix("file:")
    lacks_line_end = path.exists() and path.read_bytes()[-1:] not in (b"", b"\n")
    with path.open("a", encoding="utf-8") as keys:
        keys.write(f"\n{line}\n" if lacks_line_end else f"{line}\n")
    path.chmod(0o600)
    print_response({"key": text, "name": name, "file": path}, as_json, lambda result: print_line(result["key"]))
    print_line(f"added to {path}. The key itself is not stored, so give it to {name} now", err=True)


@click.group(invoke_without_command=True, epilog="Example: esb secrets check")
@config_option
@table_options
@click.pass_context
def secrets(context: click.Context, file: Path | None, as_json: bool) -> None:
    """List the secrets of the configuration: where each comes from and whether it can be read. Values are never
    shown."""
    if context.invoked_subcommand is None:
        _print_secrets(file, as_json, must_be_there=True)


@secrets.command("list", epilog="Example: esb secrets list --json")
@config_option
@table_options
def list_secrets(file: Path | None, as_json: bool) -> None:
    """List every secret, where it comes from and whether it can be read."""
    _print_secrets(file, as_json, must_be_there=False)


@secrets.command("check", epilog="Example: esb secrets check")
@config_option
@table_options
def check_secrets(file: Path | None, as_json: bool) -> None:
    """Check every secret, as in `list`. Exits with 1 when one cannot be read, is empty, or has a space at an end."""
    _print_secrets(file, as_json, must_be_there=True)


def _print_secrets(file: Path | None, as_json: bool, *, must_be_there: bool) -> None:
    config, _ = load_config(file)
    reader = Secrets(config.secrets, config.folder)
    keys = _key_references(config)
    rows: list[SecretRow] = [
        {"name": name, "from": str(reference), "state": _secret_state(reader, name, f"secret:{name}" in keys)}
        for name, reference in config.secrets.items()
    ]
    print_response(
        {"secrets": rows},
        as_json,
        lambda result: print_table([list(row.values()) for row in rows], ["name", "from", "state"]),
    )
    if must_be_there and any(row["state"] != "there" for row in rows):
        raise SystemExit(1)


def _key_references(config: Config) -> set[object]:
    """The secrets that are keys: of the store, of the journal, and of the steps that protect fields."""
    steps = [step for _, step in distinct_steps(config) if step.effect.protects or step.effect.reveals]
    return {config.bus.encrypt, config.bus.audit_key, *(getattr(step.options, "key", None) for step in steps)}


def _secret_state(reader: Secrets, name: str, is_key: bool) -> str:
    try:
        value = reader.read(f"secret:{name}")
        if is_key:
            parse_keys(value, name)
    except EsbError as error:
        return str(error)
    return "there" if value == value.strip() else "there, with a space at its beginning or end: remove the space"
