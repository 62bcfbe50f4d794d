"""Checks the contracts themselves: their samples, the compatibility of their versions, and versions that end soon."""

from collections.abc import Callable, Iterator, Sequence
from datetime import date
from itertools import pairwise
from pathlib import Path
from typing import Any, Protocol

from msgspec.structs import replace

from esb.config.contracts.avro import AvroSchema, SchemaResolution
from esb.config.contracts.contract import SCHEMATRON_SUFFIXES, CompiledSchemas, Contract, field_path
from esb.config.contracts.field_list import is_blocking
from esb.config.contracts.field_list_parser import read_field_list
from esb.config.contracts.folder import ContractFolder
from esb.config.contracts.proto import ProtoSchema, find_read_problems
from esb.config.contracts.schema_expander import SchemaExpander, contract_files, find_schema
from esb.config.contracts.schema_files import read_json, split_wsdl_name
from esb.config.contracts.type_pairs import Incompatibility, find_restrictions
from esb.config.contracts.versions import VersionPolicy, read_version_policy, sort_versions
from esb.config.contracts.xsd_keywords import XsdKeywords
from esb.config.file_paths import SAMPLES_SUFFIX
from esb.config.toml.diagnostics import Diagnostics
from esb.errors import ConfigError, MessageError, Problem
from esb.message.message import Headers, Message
from esb.plugin.sources import SUNSET_NOTICE
from esb.redaction import one_line

"""The time before a version's last day in which it causes a warning."""


class SampleDecoder(Protocol):
    """The part of a codec that decodes a sample file."""

    def decode(self, body: bytes, /) -> Any: ...


def check_contracts(contracts: ContractFolder, codec: Callable[[str], SampleDecoder], today: date) -> list[Problem]:
    """Checks the samples, end dates and compatibility of all contracts in a folder, and returns the problems by file.
    An invalid contract that a step uses is reported where the step opens it.
    """
    problems: list[Problem] = []
    for name in contracts.names():
        problems += contracts.warnings(name)
        samples = contracts.folder / f"{name}{SAMPLES_SUFFIX}"
        if samples.is_dir():
            problems += _check_samples(contracts, name, sorted(samples.iterdir()), codec)
    policy_files = [file for file in sorted(contracts.folder.glob("*.toml")) if "@" not in file.name]
    for file in policy_files:
        try:
            policy, diagnostics = read_version_policy(file, contracts.names())
            names = sort_versions([name for name in contracts.names() if name.partition("@")[0] == file.stem])
            _check_sunsets(policy, file.stem, diagnostics, today)
            _check_compatibility(policy, names, contracts.folder, diagnostics)
        except ConfigError as error:
            problems += error.problems
        else:
            problems += [
                replace(problem, place=f"contracts.{file.stem}.{problem.place}") for problem in diagnostics.sorted()
            ]
    return problems


def _check_samples(
    contracts: ContractFolder, name: str, files: Sequence[Path], codec: Callable[[str], SampleDecoder]
) -> Iterator[Problem]:
    """Checks the samples of a contract: `good-...` must be valid, `bad-...` must not."""
    try:
        contract = contracts.get(name)
    except ConfigError as error:
        yield from (problem for problem in error.problems if problem.file is not None)
        return
    for file in files:
        kind = file.name.partition("-")[0]
        if kind not in ("good", "bad"):
            hint = "name it good-WHAT or bad-WHAT"
            yield _file_problem(file, "E372", "the name of a sample must say whether it is valid", hint)
            continue
        try:
            found = [problem for problem in _check_sample(contract, file, codec) if is_blocking(problem.severity)]
        except ConfigError as error:
            yield _file_problem(
                file, "E372", f"this sample cannot be read: {error.problems[0].message}", "write it as JSON"
            )
            continue
        if kind == "bad" and not found:
            yield _file_problem(
                file, "E373", f"this bad sample is valid for contract {name}", "correct the sample or the contract"
            )
        if kind == "good":
            for problem in found:
                message = f"{problem.place}: {problem.message}" if problem.place else problem.message
                yield _file_problem(
                    file,
                    "E373",
                    f"this good sample breaks contract {name}: {message}",
                    "correct the sample or the contract",
                )


def _file_problem(file: Path, code: str, message: str, hint: str) -> Problem:
    return Problem(code, message, hint, file=str(file), line=1, column=1)


def _check_sample(contract: Contract, file: Path, codec: Callable[[str], SampleDecoder]) -> Sequence[Problem]:
    """The problems of a sample file. A file that cannot be decoded is invalid."""
    data = file.read_bytes()
    format = file.suffix.removeprefix(".")
    try:
        body = data if contract.checks_xml else codec(format).decode(data).tree
        message = Message(
            uid="", route="", accepted_at=0.0, body=body, raw=data, headers=Headers(), format=format, media_type=format
        )
        rows = body.get("rows") if format == "csv" and type(body) is dict and _describes_a_row(contract) else None
        return [problem for one in rows or [body] for problem in contract.check(message.with_(body=one))]
    except MessageError as error:
        return error.errors


def _describes_a_row(contract: Contract) -> bool:
    return contract.kind == "toml" and "rows" not in read_field_list(contract.files[0], None).root.subfields


def _check_sunsets(policy: VersionPolicy, name: str, diagnostics: Diagnostics, today: date) -> None:
    """Warns of versions that end soon or have ended."""
    for version, spec in policy.version.items():
        place = ("version", version, "sunset")
        if spec.sunset is None or spec.sunset > today + SUNSET_NOTICE:
            continue
        if spec.sunset >= today:
            message = f"{name}@{version} is accepted until {spec.sunset} only"
            diagnostics.warn(place, "W356", message, "notify the senders that still use it. The log has their names")
        else:
            message = f"{name}@{version} ended on {spec.sunset}: its messages are rejected"
            diagnostics.warn(place, "W357", message, f"remove [version.{version}], or set a later date")


def _check_compatibility(policy: VersionPolicy, names: Sequence[str], folder: Path, diagnostics: Diagnostics) -> None:
    """Checks that each version is compatible with the one before, as the policy promises."""
    if policy.compat is None:
        return
    for old, new in pairwise(names):
        try:
            incompatibilities = list(find_incompatibilities(folder, old, new))
        except (ConfigError, ValueError, OSError) as error:
            message = f"{new} cannot be compared with {old}: {one_line(str(error), 200)}"
            diagnostics.add(("compat",), "E376", message, "correct the file that cannot be read")
            continue
        for direction, change in incompatibilities:
            if policy.compat in (direction, "full"):
                relation = f"{direction} compatible with {old}: {change.place} {change.describe()}"
                if change.is_certain:
                    message = f"{new} is not {relation}"
                    diagnostics.add(
                        ("compat",), "E374", message, "correct the new version, or use another name for the contract"
                    )
                else:
                    diagnostics.warn(
                        ("compat",), "W358", f"{new} may not be {relation}", "compare the two versions by hand"
                    )


def find_incompatibilities(
    folder: Path, old: str, new: str, compiled: CompiledSchemas | None = None
) -> Iterator[tuple[str, Incompatibility]]:
    """The incompatibilities of two contracts. `backward`: the new one refuses messages that are valid by the old one;
    `forward`: the other way round. Raises ConfigError, ValueError or OSError when one of them cannot be read."""
    files = [next(iter(contract_files(folder, name)), Path()) for name in (old, new)]
    if any(file.suffix in SCHEMATRON_SUFFIXES for file in files):
        unknown = Incompatibility("body", "has rules of Schematron, which cannot be compared", is_certain=False)
        yield from (("backward", unknown), ("forward", unknown)) if old != new else ()
    elif all(file.suffix == ".avsc" for file in files):
        yield from _avro_incompatibilities(*(AvroSchema(read_json(file)) for file in files))
    elif all(file.suffix == ".proto" for file in files):
        older, newer = (ProtoSchema(file).root for file in files)
        for direction, types in (("backward", (older, newer)), ("forward", (newer, older))):
            yield from ((direction, Incompatibility(field_path(at), text)) for at, text in find_read_problems(*types))
    else:
        before = _open_schema(folder, old, compiled)
        after = _open_schema(folder, new, compiled)
        for direction, one, other in (("backward", before, after), ("forward", after, before)):
            yield from ((direction, row) for row in find_restrictions(one.expand, other.expand, one.root, other.root))


def _open_schema(folder: Path, name: str, compiled: CompiledSchemas | None) -> XsdKeywords | SchemaExpander:
    if split_wsdl_name(name) is not None or (folder / f"{name}.xsd").is_file():
        return XsdKeywords(ContractFolder(folder, compiled=compiled).get(name).shape)
    return SchemaExpander(*find_schema(folder, name))


def _avro_incompatibilities(old: AvroSchema, new: AvroSchema) -> Iterator[tuple[str, Incompatibility]]:
    """The data of each version that readers with the other version cannot read."""
    for direction, writer, reader in (("backward", old, new), ("forward", new, old)):
        yield from (
            (direction, Incompatibility(field_path(path), message))
            for path, message in SchemaResolution(writer, reader).find_problems()
        )
