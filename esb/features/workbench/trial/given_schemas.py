"""Makes a contract of the schema files that a person has given, and names it in the text of the route."""

import posixpath
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from esb.admin.request_parsing import BadRequest
from esb.config.contracts.folder import ContractFolder
from esb.config.durable_write import write_whole
from esb.config.toml.positions import Positions
from esb.config.toml.writer import format_value
from esb.errors import ConfigError
from esb.features.drafts.new_files import make_folders, select_missing
from esb.features.new_map.schema_kinds import describe_unreadable, find_schema_kind
from esb.features.new_map.schemas import OpenChoice, TargetSchema, gather_files, list_references, open_schema
from esb.features.workbench.trial.job import Job


def open_given_schema(job: Job) -> TargetSchema | None:
    """Builds a contract from the schema files that a user has uploaded to the workbench.

    The main schema is the one that no other refers to. Returns None if the files are samples. Raises UnusableSample and
    BadRequest.
    """
    files = {f"/main/main/{item.name}": item.content for item in job.work.schemas}
    schemas = [path for path, content in files.items() if find_schema_kind(content)]
    if not schemas:
        if not job.work.is_input:
            for item in job.work.schemas:
                if description := describe_unreadable(item.content):
                    raise BadRequest(f"{item.name} is no sample, but {description}")
        return None
    by_name = {posixpath.basename(path): content for path, content in files.items()}
    named = {posixpath.basename(one) for path in schemas for one in list_references(files[path])}
    mains = [path for path in schemas if posixpath.basename(path) not in named] or schemas
    choices = {path.split("/", 3)[3]: path for path in mains}
    file, _, part = job.work.part.partition("#")
    if len(mains) > 1 and file not in choices:
        raise OpenChoice("the folder", "schema", "", sorted(choices), is_file=True)
    path = choices.get(file, mains[0])
    main = posixpath.normpath(path)
    found = gather_files(
        main, files[path], lambda one: files.get(one) or by_name.get(posixpath.basename(one)), files.keys
    )
    return open_schema(found, part, Path(job.main_file).parent, is_input=job.work.is_input)


def store_schema(job: Job, schema: TargetSchema) -> None:
    """Writes a schema's missing files into the project, from where each trial loads them.

    In a bus it raises BadRequest instead, because a draft cannot add a contract.
    """
    folder = Path(job.main_file).parent
    missing = select_missing(folder, schema.files)
    if missing and job.is_guarded:
        advice = f"make the map in a copy of the project, and deploy {next(iter(missing))} with it"
        raise BadRequest(f"a draft cannot add a contract: {advice}")
    make_folders((folder / name).parent for name in missing)
    for name, content in missing.items():
        try:
            write_whole(folder / name, content)
        except OSError as error:
            raise BadRequest(f"{name} cannot be written: {error.strerror}") from error


def find_shape(job: Job, steps: Sequence[Mapping[str, Any]]) -> TargetSchema | None:
    """Loads the schema that the route's read step names as its `shape`, so that suggested steps can keep it."""
    folder = Path(job.main_file).parent.resolve()
    for name in (str(step["shape"]) for step in steps if "read" in step and "shape" in step):
        with suppress(ConfigError, OSError, ValueError):  # the trial shows the error
            contract = ContractFolder(folder / "contracts").get(name)
            return TargetSchema(
                name=name,
                contract=name,
                files={file.relative_to(folder).as_posix(): file.read_bytes() for file in contract.files},
                shape=contract.shape,
                format="xml" if contract.checks_xml else "json",
            )
    return None


def with_accepts(text: str, target: str, schema: TargetSchema) -> str:
    """Sets `accepts` in the section of a target to the schema's contract, and returns the new text."""
    positions = Positions(text)
    value = format_value(schema.contract)
    if (place := ("target", target, "accepts")) in positions:
        start, end = positions.span(place)
        return text[:start] + value + text[end:]
    if not positions.has_header(place[:2]):
        return text
    return f"{text.rstrip()}\naccepts = {value}\n" + text[len(text.rstrip()) + 1 :]
