"""`user`: makes the keys and password hashes of `[user.NAME]`."""

import sys
from typing import Final

import click

from esb.cli.options import json_option
from esb.cli.output import CommandError, print_response
from esb.cli.terminal import print_line
from esb.config.credentials import hash_key, hash_password, new_user_key
from esb.config.toml.structs import NAME_PATTERN

MIN_PASSWORD_CHARS: Final = 12
MAX_PASSWORD_CHARS: Final = 1000


def _check_name(context: click.Context, parameter: click.Parameter, name: str) -> str:
    if not NAME_PATTERN.fullmatch(name):
        raise click.BadParameter("names are a-z 0-9 _ -, at most 48, and begin with a-z or 0-9")
    return name


@click.group(epilog="Example: esb user key ann")
def user() -> None:
    """Make keys and password hashes for users of the page and the admin API."""


@user.command("key", epilog="Example: esb user key ann")
@click.argument("name", callback=_check_name)
@json_option
def key(name: str, as_json: bool) -> None:
    """Make a key for a user, and print the line for [user.NAME]. The key is shown only once."""
    text = new_user_key(name)
    result = {"name": name, "key": text, "key_hash": hash_key(text)}
    print_response(result, as_json, lambda _: _print_section(name, "key_hash", result["key_hash"]))
    if not as_json:
        print_line(f"the key is not stored, so give it to {name} now: {text}", err=True)


@user.command("password", epilog="Example: esb user password ann")
@click.argument("name", callback=_check_name)
@json_option
def password(name: str, as_json: bool) -> None:
    """Ask for a password, and print the line for [user.NAME]. In a pipe the password is the first line."""
    text = _read_password()
    if not MIN_PASSWORD_CHARS <= len(text) <= MAX_PASSWORD_CHARS:
        raise CommandError(f"a password needs {MIN_PASSWORD_CHARS} to {MAX_PASSWORD_CHARS} characters", 2)
    result = {"name": name, "password_hash": hash_password(text)}
    print_response(result, as_json, lambda _: _print_section(name, "password_hash", result["password_hash"]))


def _read_password() -> str:
    if sys.stdin.isatty():
        return str(click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))
    line = sys.stdin.buffer.readline(4 * MAX_PASSWORD_CHARS + 8)
    try:
        text = line.decode("utf-8-sig").rstrip("\r\n")
    except UnicodeDecodeError:
        text = ""
    if line.strip() and not (text and text.isprintable()):
        raise CommandError("the password is not one line of UTF-8 text", 2)
    return text


def _print_section(name: str, field: str, value: str) -> None:
    print_line(f"[user.{name}]")
    print_line(f'{field} = "{value}"')
