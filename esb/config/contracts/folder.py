"""The folder `contracts/`: loads contracts by the names of their files."""

import re
from collections.abc import Sequence
from contextlib import suppress
from difflib import get_close_matches
from functools import partial
from pathlib import Path
from typing import Final

from esb.config.contracts import openapi
from esb.config.contracts.contract import KEPT_SCHEMAS, SCHEMATRON_SUFFIXES, CompiledSchemas, Contract
from esb.config.contracts.field_checker import FieldChecker
from esb.config.contracts.field_list import RULE_VARIABLES
from esb.config.contracts.field_list_parser import read_field_list
from esb.config.contracts.schema_expander import contract_files, is_contract
from esb.config.contracts.schema_files import split_wsdl_name
from esb.config.contracts.versions import VersionedContract, accepted_versions, read_version_policy
from esb.errors import ConfigError, OptionError, Problem, build_problem
from esb.expressions import Environment
from esb.message.shapes.json_shapes import json_shape
from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape
lazy from esb.config.contracts.json_checker import avro_contract, json_contract, openapi_contract, proto_contract
lazy from esb.config.contracts.schematron_checker import schematron_contract
lazy from esb.config.contracts.xsd_checker import wsdl_contract, xsd_contract

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*@[A-Za-z0-9][A-Za-z0-9._-]*")


class ContractFolder:
    """Loads and caches the contracts of one folder by name. Files outside of it are never read."""

    def __init__(
        self, folder: Path, environment: Environment | None = None, compiled: CompiledSchemas | None = None
    ) -> None:
        """Prepares the loading of contracts from `folder`, and opens no file yet.

        `environment` compiles the rules of field lists and must know `RULE_VARIABLES`. Schemas are taken from
        `compiled` and added to it, since a large one takes much time and memory.
        """
        self.folder = folder
        self._environment = environment or Environment(variables=RULE_VARIABLES)
        self._compiled = {} if compiled is None else compiled
        self.loaded: dict[str, Contract] = {}

    def names(self) -> list[str]:
        """All contracts as `NAME@VERSION`, sorted."""
        files = self.folder.iterdir() if self.folder.is_dir() else ()
        return sorted({file.stem for file in files if _NAME.fullmatch(file.stem) and is_contract(file)})

    def warnings(self, name: str) -> Sequence[Problem]:
        """The warnings of a field list. There are none for another contract, or for an invalid one."""
        with suppress(ConfigError, OSError):
            return read_field_list(self.folder / f"{name}.toml", self._environment).warnings
        return ()

    def openapi_schemas(self) -> list[str]:
        """All named schemas of OpenAPI documents, `shop.openapi.yaml#/components/schemas/Order`. Documents that cannot
        be read are skipped: the error is reported where one is used."""
        if not self.folder.is_dir():
            return []
        schemas: list[str] = []
        for file in sorted(self.folder.iterdir()):
            if file.name.endswith(openapi.SUFFIXES):
                with suppress(ValueError, OSError):
                    schemas += [f"{file.name}#{place}" for place in openapi.schema_places(openapi.read_document(file))]
        return schemas

    def get(self, name: str) -> Contract:
        """Loads a contract. Raises OptionError when it does not exist or is invalid, and ConfigError with all errors of
        a field list."""
        if name not in self.loaded:
            self.loaded[name] = self._find_compiled(name) or self._compile(name)
        return self.loaded[name]

    def _find_compiled(self, name: str) -> Contract | None:
        zone = str(self._environment.zone)
        return self._compiled.get((self.folder, name, "")) or self._compiled.get((self.folder, name, zone))

    def _compile(self, name: str) -> Contract:
        """Loads a contract and adds it to the shared compiled schemas. Field lists are not shared: their rules belong
        to the environment.
        """
        contract = self._load(name)
        contract.warnings += self._unused_rules(contract)
        if contract.kind != "toml" and not isinstance(contract, VersionedContract):
            self._compiled[self.folder, name, str(self._environment.zone) if contract.kind == "sch" else ""] = contract
        return contract

    def shape(self, name: str) -> Shape:
        """The shape of a contract. It is unknown when the contract cannot be read, which `get` reports. Rules are not
        compiled: they may need plugins."""
        files = [] if "#" in name else contract_files(self.folder, name)
        with suppress(ConfigError, OSError):
            if files and files[0].suffix == ".toml" and "@" in name:
                return json_shape(read_field_list(files[0], None).to_json_schema())
            if not files or files[0].suffix not in SCHEMATRON_SUFFIXES:
                return self.get(name).shape
        return UNKNOWN_SHAPE

    def _unused_rules(self, contract: Contract) -> tuple[Problem, ...]:
        """Finds Schematron that has the name of a contract of another kind."""
        files = (self.folder / f"{contract.name}{suffix}" for suffix in SCHEMATRON_SUFFIXES if contract.kind != "sch")
        return tuple(_describe_unused(file, contract) for file in files if file.is_file() and is_contract(file))

    def _load(self, name: str) -> Contract:
        """Loads a contract with the checker for its kind of file. A checker is imported with its first contract,
        because its library takes megabytes of memory.
        """
        if openapi.split_name(name) is not None:
            return openapi_contract(self.folder, name)
        if (parts := split_wsdl_name(name)) is not None:
            return wsdl_contract(name, self.folder, *parts)
        policy_file = self.folder / f"{name}.toml"
        if "@" not in name and policy_file.is_file():
            return self._load_versions(name, policy_file)
        if not _NAME.fullmatch(name):
            similar = get_close_matches(
                name, [file.stem for file in self.folder.glob("*.toml") if "@" not in file.name], 1
            )
            hint = f'did you mean "{similar[0]}"?' if similar else 'write NAME@VERSION, such as "partner-order@1"'
            raise OptionError("", f'"{name}" is not a contract', hint, code="E232")
        files = contract_files(self.folder, name)
        if not files:
            raise OptionError("", f'there is no contract "{name}" in contracts/', self._suggest(name), code="E232")
        if len(files) > 1:
            message = f'"{name}" is in contracts/ twice, as {" and as ".join(file.suffix for file in files)}'
            raise OptionError("", message, "keep one", code="E232")
        match files[0].suffix:
            case ".json":
                return json_contract(name, files[0])
            case ".xsd":
                kept = KEPT_SCHEMAS.get()
                build = partial(xsd_contract, name, files[0])
                return kept.load(files[0], build) if kept else build()
            case ".avsc":
                return avro_contract(name, files[0])
            case ".proto":
                return proto_contract(name, files[0])
            case suffix if suffix in SCHEMATRON_SUFFIXES:
                return schematron_contract(name, files[0], str(self._environment.zone))
        fields = read_field_list(files[0], self._environment)
        checker = FieldChecker(fields, self._environment, name)
        return Contract(name, "toml", files, checker, shape=json_shape(fields.to_json_schema()))

    def _load_versions(self, name: str, file: Path) -> Contract:
        """The contract with all versions that `contracts/NAME.toml` accepts."""
        names = [contract for contract in self.names() if contract.partition("@")[0] == name]
        if not names:
            raise OptionError(
                "", f'there is no version of "{name}" in contracts/', f"put {name}@1.json there", code="E232"
            )
        return VersionedContract(name, file, accepted_versions(read_version_policy(file, names)[0], names, self.get))

    def _suggest(self, name: str) -> str:
        names = self.names()
        if similar := get_close_matches(name, names, 1):
            return f'did you mean "{similar[0]}"?'
        return f"there are {', '.join(names)}" if names else f"put {name}.json, {name}.xsd or {name}.toml there"


def _describe_unused(rules: Path, contract: Contract) -> Problem:
    name, at, version = contract.name.partition("@")
    renamed = f"{name}-rules{at}{version}"
    message = f"{rules.name} is not checked, only {contract.files[0].name}"
    answer = (f'{{ check = "{renamed}" }}', "so that a message must pass both")
    hint = f"rename it to {renamed}{rules.suffix}, and add this step"
    return build_problem("W424", message, hint, answers=[answer])
