"""The common interface of all contracts: `Contract.check` returns every problem of a message with its field path."""

import hashlib
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Final, Literal, Protocol

from esb.errors import Problem
from esb.message.message import Message
from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape
from esb.message.xml.xml_order import ElementOrder
from esb.redaction import one_line

_IDENTIFIER: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


Kind = Literal["json", "xsd", "toml", "avsc", "proto", "sch"]
"""JSON Schema, XML Schema, a field list, an Avro schema, a Protobuf schema, Schematron."""
SCHEMATRON_SUFFIXES: Final = (".sch", ".xsl", ".xslt")
"""The source of Schematron, and its compiled form."""


class Checker(Protocol):
    """Checks messages by a schema of one language."""

    @property
    def secret(self) -> frozenset[str]:
        """The names of the fields whose values must not be shown."""
        ...

    def check(self, message: Message, formats: bool, /) -> list[Problem]: ...


class Contract:
    """A loaded contract: a named schema with its files, which checks messages."""

    def __init__(
        self,
        name: str,
        kind: Kind,
        files: Sequence[Path],
        checker: Checker,
        order: ElementOrder | None = None,
        warnings: Sequence[Problem] = (),
        shape: Shape = UNKNOWN_SHAPE,
    ) -> None:
        self.name = name
        self.kind = kind
        self.files = tuple(files)
        """Its file and all files that it refers to."""
        self.hash = hash_files(files)
        """The SHA-256 (hex) of `files`."""
        self.secret = checker.secret
        """The names of the fields whose values must not be shown: fields with `"writeOnly": true` or an `x-class` in
        JSON Schema, or with a class in a field list."""
        self.order = order
        """The order of elements, if the contract is an XML Schema."""
        self.shape = order.shape if order is not None and shape is UNKNOWN_SHAPE else shape
        """The names, counts and types of a body. It is unknown for Schematron."""
        self.checks_xml = kind in ("xsd", "sch")
        """Whether it checks the XML itself, and not the tree."""
        self.warnings = tuple(warnings)
        """The parts of its files that are not checked as they are meant, for `esb check`."""
        self.checker = checker

    def check(self, message: Message, formats: bool = False) -> list[Problem]:
        """All problems of a message, in order; none when it is valid.

        `formats` also checks the `format` keyword of JSON Schema, which is only an annotation in 2020-12. Raises
        MessageError for a body that a contract of this kind cannot check.
        """
        if message.types is not None and (self.kind == "toml" or message.types.reading.has_numbers):
            message = message.with_(body=message.untyped_body())  # a shape must not make a wrong value pass
        return self.checker.check(message, formats)

    def has_misplaced_element(self, document: bytes) -> bool:
        """Whether a quick check shows that an XML document breaks the XML Schema by the names or the order of its
        elements. False for a contract of another kind.
        """
        look = getattr(self.checker, "has_misplaced_element", None)
        return look is not None and bool(look(document))


CompiledSchemas = dict[tuple[Path, str, str], Contract]
"""The contracts that one configuration has compiled, by folder, name and, for Schematron, time zone."""


class KeptSchemas:
    """A cache of compiled schemas, for a process that loads a configuration again and again."""

    def __init__(self) -> None:
        self._kept: dict[Path, tuple[set[Path], Contract]] = {}

    def load(self, file: Path, build: Callable[[], Contract]) -> Contract:
        """Returns the cached contract of a file. It calls `build` the first time, when one of the contract's files has
        changed, or when its folder has other files.
        """
        listing = set(file.parent.rglob("*"))
        with suppress(KeyError, OSError):
            known, contract = self._kept[file]
            if known == listing and contract.hash == hash_files(contract.files):
                return contract
        self._kept = {path: kept for path, kept in self._kept.items() if path.exists()}
        self._kept[file] = listing, build()
        return self._kept[file][1]


KEPT_SCHEMAS: Final[ContextVar[KeptSchemas | None]] = ContextVar("kept_schemas", default=None)


def has_cells(message: Message) -> bool:
    """Whether the body was read from rows and columns. Only such a codec declares a decimal mark."""
    return hasattr(message.codec, "decimal_mark")


def hash_files(files: Sequence[Path]) -> str:
    """The SHA-256 (hex) of the contents of these files."""
    return hashlib.sha256(b"".join(hashlib.sha256(file.read_bytes()).digest() for file in files)).hexdigest()


def field_path(path: Sequence[str | int]) -> str:
    """The path as an expression writes it: `body.Order["@id"]`, `body.lines[0].qty`."""
    message = "body"
    for key in path:
        if isinstance(key, int):
            message += f"[{key}]"
        else:
            message += f".{key}" if _IDENTIFIER.fullmatch(key) else f'["{one_line(key)}"]'
    return message
