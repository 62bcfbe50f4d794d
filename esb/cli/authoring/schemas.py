"""`esb schemas`: downloads the schemas of a schema registry, and registers one."""

from collections.abc import Iterator
from pathlib import Path
from typing import TypedDict, cast

import click

from esb.cli.config_files import load_config
from esb.cli.options import config_option, table_options
from esb.cli.output import CommandError, print_response, print_table
from esb.clock import SystemClock
from esb.engine.routing.component_services import BusServices
from esb.errors import DeliveryError, EsbError, OptionError, describe
from esb.message.schemas import SUFFIX_OF_KIND, Schema, SchemaFiles, SchemaKind, reference_file
from esb.network.registry_framing import RegistryOptions
from esb.network.schema_registry import Incompatible, NotRegistered, Registered, SchemaRegistry
from esb.network.tls import Tls
from esb.plugin.context import Auth


class SchemaRow(TypedDict):
    """A schema in the output of `esb schemas`."""

    id: int | None
    subject: str
    version: int | None
    state: str


def _open_login(file: Path | None, name: str) -> Auth:
    """Opens the login `[auth.NAME]` of the configuration for a schema registry."""
    config, plugins = load_config(file)
    try:
        return BusServices(config, plugins, SystemClock()).open_registry_login(name)
    except OptionError as error:
        raise CommandError(error.problems[0].message, 2) from error


def _row(found: Registered, state: str) -> SchemaRow:
    return {"id": found.id, "subject": found.subject, "version": found.version, "state": state}


def _download(registry: SchemaRegistry, subjects: tuple[str, ...], folder: Path) -> Iterator[SchemaRow]:
    for found in registry.list_versions(subjects):
        try:
            schema = registry.resolve(found)
            others = schema.dependencies().items()
            texts = {f"{found.id}/{reference_file(schema.kind, name)}": other.text for name, other in others}
        except (ValueError, NotRegistered) as error:
            yield _row(found, f"left out: {error}")
            continue
        texts[f"{found.id}{SUFFIX_OF_KIND[schema.kind]}"] = schema.text  # last, so that a reader finds its references
        changes = [_save(folder / name, text.encode()) for name, text in texts.items()]
        yield _row(found, "new" if any(changes) else "there")


def _save(file: Path, content: bytes) -> bool:
    """Writes a file. Returns False when it has this content already."""
    if file.is_file() and file.read_bytes() == content:
        return False
    file.parent.mkdir(parents=True, exist_ok=True)
    temporary = file.with_suffix(".part")
    temporary.write_bytes(content)
    temporary.replace(file)
    return True


def _read_schema(file: Path) -> Schema:
    kind = next((kind for kind, suffix in SUFFIX_OF_KIND.items() if suffix == file.suffix), None)
    if kind is None:
        raise CommandError(f"{file} is no schema. Its name must end with .avsc, .json or .proto", 2)
    try:
        return SchemaFiles(Path).read(str(file), cast(SchemaKind, kind))
    except (ValueError, OSError) as error:
        raise CommandError(f"{file}: {describe(error)}", 2) from error


def _register(registry: SchemaRegistry, subject: str, schema: Schema, *, is_dry_run: bool) -> SchemaRow:
    try:
        return _row(registry.find(subject, schema), "there")
    except NotRegistered:
        if not is_dry_run:
            return _row(registry.register(subject, schema), "registered")
    try:
        registry.check(subject, schema)
    except NotRegistered as error:
        raise CommandError(
            f"the schema cannot be checked before the files that it refers to are registered: {error}", 1
        ) from error
    return {"id": None, "subject": subject, "version": None, "state": "compatible"}


@click.command(epilog="Example: esb schemas http://127.0.0.1:8081 --subject orders-value")
@click.argument("url")
@click.option(
    "--into",
    type=click.Path(path_type=Path),
    default="maps/registry",
    help="The folder, relative to the configuration.",
)
@click.option("--subject", "subjects", multiple=True, help="Only these subjects.")
@click.option(
    "--register",
    "schema_file",
    type=click.Path(path_type=Path),
    help="Register this .avsc, .json or .proto file under --subject, with the files that it refers to.",
)
@click.option("--dry-run", is_flag=True, help="With --register: only check that the schema is compatible.")
@click.option("--auth", "login", help="The [auth.NAME] of the configuration: basic, bearer, header or oauth2.")
@click.option("--ca", help="The PEM file of the authority that has signed the registry's certificate.")
@click.option("--cert", help="The PEM file of a client certificate.")
@click.option("--key", help="The PEM file of its key.")
@config_option
@table_options
def schemas(
    url: str,
    into: Path,
    subjects: tuple[str, ...],
    schema_file: Path | None,
    dry_run: bool,
    login: str | None,
    file: Path | None,
    as_json: bool,
    **certificates: str | None,
) -> None:
    """Download the schemas of a schema registry as NUMBER.avsc, NUMBER.json and NUMBER.proto, or register one.

    With the files, records are read without the registry. Exits with 1 when a schema is not compatible with its
    subject, and with 3 when the registry fails."""
    if not url.startswith(("http://", "https://")):
        raise CommandError(f'"{url}" is not the address of a registry. Write for example http://127.0.0.1:8081', 2)
    if len(subjects) != 1 if schema_file else dry_run:
        raise CommandError("write --register FILE with one --subject NAME", 2)
    tls = Tls(**certificates)
    try:
        RegistryOptions(registry=url, tls=None if tls == Tls() else tls).check()
        registry = SchemaRegistry(url, None if login is None else _open_login(file, login), tls)
        if schema_file is None:
            rows = list(_download(registry, subjects, into))
        else:
            rows = [_register(registry, subjects[0], _read_schema(schema_file), is_dry_run=dry_run)]
    except DeliveryError as error:
        raise CommandError(f"{url}: {error}", 1 if isinstance(error, Incompatible) else 3) from error
    except (EsbError, OSError) as error:
        raise CommandError(describe(error), 2) from error
    print_response(
        rows, as_json, lambda made: print_table([list(row.values()) for row in made], ["id", "subject", "version", ""])
    )
