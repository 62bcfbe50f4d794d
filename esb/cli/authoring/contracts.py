"""`esb contracts`: lists versions of contracts and compares two of them."""

import os
import re
from pathlib import Path
from typing import Final, TypedDict

import click

from esb.cli.options import config_option, table_options
from esb.cli.output import CommandError, as_command_errors, print_response, print_table
from esb.cli.terminal import print_line
from esb.config.contracts import openapi
from esb.config.contracts.folder import ContractFolder
from esb.config.contracts.review import find_incompatibilities
from esb.config.contracts.schema_files import split_wsdl_name
from esb.config.contracts.versions import sort_versions
from esb.config.file_paths import find_config, included_files
from esb.config.toml.diagnostics import suggest_name
from esb.errors import ConfigError, with_hint

_NAMED_SCHEMA: Final = re.compile(r"""["'](?:contracts/)?([^"']+\.wsdl#[^"']+|[^"'@]+\.(?:xsd|wsdl))["']""")


class ContractRow(TypedDict):
    """A contract with its versions, as `esb contracts list` prints it."""

    name: str
    versions: list[str]


@click.group(epilog="Example: esb contracts diff order@1 order@2")
def contracts() -> None:
    """List the versions of the contracts, or compare two of them."""


def _open_contracts(file: Path | None) -> ContractFolder:
    """The contracts beside the configuration, which may itself be invalid."""
    with as_command_errors():
        return ContractFolder(find_config(file, os.environ).parent / "contracts")


def _schemas_in_use(file: Path | None) -> list[str]:
    """Lists the WSDL elements and the schema files without a version that the configuration names.

    A WSDL may have thousands of other elements. The texts of the files are searched, since the configuration may be
    invalid.
    """
    main = find_config(file, os.environ)
    lines = (line for path in (main, *included_files(main)) for line in path.read_text("utf-8", "replace").splitlines())
    names = {name for line in lines if not line.lstrip().startswith("#") for name in _NAMED_SCHEMA.findall(line)}
    return sorted(name for name in names if "#" in name or (main.parent / "contracts" / name).is_file())


@contracts.command("list", epilog="Example: esb contracts list --json")
@config_option
@table_options
def list_contracts(file: Path | None, as_json: bool) -> None:
    """List all contracts, the oldest version first."""
    stored = _open_contracts(file)
    names = stored.names()
    families = sorted({name.partition("@")[0] for name in names})
    rows: list[ContractRow] = [
        {
            "name": family,
            "versions": [item.partition("@")[2] for item in sort_versions(names) if item.startswith(f"{family}@")],
        }
        for family in families
    ]
    rows += [{"name": name, "versions": []} for name in (*stored.openapi_schemas(), *_schemas_in_use(file))]
    print_response(
        rows,
        as_json,
        lambda result: print_table([[r["name"], ", ".join(r["versions"])] for r in result], ["name", "versions"]),
    )


@contracts.command(
    "diff", epilog="Example: esb contracts diff order@1 order@2; esb contracts diff order@1 order@2 --hold backward"
)
@click.argument("old")
@click.argument("new")
@click.option(
    "--hold", type=click.Choice(["backward", "forward", "full"]), help="Exit with 1 when this compatibility is broken."
)
@config_option
@table_options
def diff_contracts(old: str, new: str, hold: str | None, file: Path | None, as_json: bool) -> None:
    """Show the incompatible changes between two contracts, field by field.

    backward: a message that is valid for OLD may be invalid for NEW. forward: a message that is valid for NEW may be
    invalid for OLD."""
    stored = _open_contracts(file)
    for name in (old, new):
        if (openapi.split_name(name) or split_wsdl_name(name)) is None and name not in stored.names():
            raise CommandError(with_hint(f'there is no contract "{name}"', suggest_name(name, stored.names())), 2)
    try:
        changes = list(find_incompatibilities(stored.folder, old, new))
    except (ConfigError, ValueError) as error:
        raise CommandError(f"a contract cannot be read: {error}", 2) from error
    rows = [
        {"breaks": way, "field": item.place, "what": item.message, "sure": item.is_certain}
        | ({"note": item.note} if item.note else {})
        for way, item in changes
    ]
    cells = [[way, item.place, item.describe()] for way, item in changes]
    print_response(rows, as_json, lambda _: print_table(cells, ["breaks", "field", "what"]))
    if not rows and not as_json:
        print_line("both accept the same messages", err=True)
    if any(item.is_certain and hold in (way, "full") for way, item in changes):
        raise SystemExit(1)
