"""Confluent's framing for codecs: a zero byte, the id of the schema in four bytes, then the record."""

import hashlib
from collections.abc import Callable
from functools import lru_cache, partial
from pathlib import PurePosixPath
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec
from msgspec import Struct

from esb.errors import DecodeError, EncodeError, OptionError
from esb.message.schemas import SUFFIX_OF_KIND, Schema, SchemaFiles, SchemaKind
from esb.network.schema_cache import SchemaCache
from esb.network.schema_registry import NotRegistered, SchemaRegistry
from esb.network.tls import Tls
from esb.plugin.context import Context
from esb.plugin.declarations.reach import Reach
from esb.plugin.declarations.remote import Remote
from esb.remedies import RemedyKind

_DEFAULT_FOLDER: Final = "maps/registry"

_REGISTER: Final = RemedyKind("Register the schemas", "schemas --register")
_FETCH: Final = RemedyKind("Fetch the schemas", "schemas")


class RegistryOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of a codec whose records may name their schema in a registry."""

    schema: str | None = None
    """The file of the schema for writing."""
    registry: str = _DEFAULT_FOLDER
    """The URL of the registry, or the folder that `esb schemas` fills."""
    auth: str | None = None
    """The `[auth.NAME]` for the registry."""
    tls: Tls | None = None
    """The certificates for the registry."""
    subject: str | None = None
    """The subject under which the registry has `schema`."""
    register: bool = False
    """Registers `schema` when the subject lacks it."""

    def has_url(self) -> bool:
        """Whether `registry` is a URL, and not a folder."""
        return "://" in self.registry

    def reach(self) -> Reach:
        """The files that these options name."""
        return Reach(reads=[self.schema, None if self.has_url() else self.registry])

    def calls(self, context: Context) -> list[Remote]:
        """The registry, unless it is a folder."""
        return [Remote.of_url(self.registry, "registry")] if self.has_url() else []

    def check(self, *, is_framed: bool = True) -> None:
        """Raises OptionError for options that have no effect, or contradict each other."""
        given = [name for name in ("auth", "tls", "subject", "register") if getattr(self, name)]
        if not self.has_url():
            if given:
                raise OptionError(given[0], f"{given[0]} needs the URL of a registry", 'add registry = "https://HOST"')
            return
        if not is_framed:
            fault = "registry has no effect here: only records with the id of a schema need it"
            raise OptionError("registry", fault, 'add framing = "registry"')
        try:
            address = urlsplit(self.registry)
            is_valid = address.scheme in ("http", "https") and address.hostname and address.port != 0
        except ValueError:
            is_valid = False
        if not is_valid or address.query or address.fragment or "@" in address.netloc:
            hint = 'write "https://HOST:PORT/PATH", and auth = "NAME" for a login'
            raise OptionError("registry", "this is not the URL of a registry", hint)
        if self.tls is not None:
            self.tls.check(listens=False)
            if address.scheme != "https" or self.tls.server_name is not None:
                raise OptionError("tls", "tls needs a URL with https and the name in the server's certificate")
        if (self.register and not self.subject) or (self.subject and self.schema is None):
            raise OptionError(
                given[-1], "writing needs both schema and subject", 'add subject = "TOPIC-value" or schema'
            )

    def read_schema(self, context: Context, kind: SchemaKind) -> Schema | None:
        """The file `schema` with all that it refers to. Raises OptionError when it is missing, and ValueError."""
        return None if self.schema is None else SchemaFiles(context.resource).read(self.schema, kind)


class RegistryFraming[T]:
    """Finds the schemas of records, and the id of the schema for writing. `own` is the result of `read_schema`.

    `prepare` makes of a schema what the codec reads with, and raises ValueError. It must be a function of a module:
    its results are shared by all steps."""

    HEAD_BYTES: Final = 5

    def __init__(
        self,
        options: RegistryOptions,
        context: Context,
        kind: SchemaKind,
        prepare: Callable[[Schema], T],
        own: Schema | None,
    ) -> None:
        self._options = options
        self._context = context
        self._kind = kind
        self._prepare = prepare
        self._own = own
        self._own_hash = hashlib.sha256(msgspec.json.encode(None if own is None else _texts_of(own))).digest()
        self._cache: SchemaCache | None = None
        if options.has_url():
            self._cache = context.services.schema_registry(options.registry, options.auth, options.tls, context.folder)
        self._from_folder = lru_cache(maxsize=256)(self._read_file)

    def read_head(self, body: bytes) -> tuple[int, T]:
        """The id of a record's schema, and the prepared schema. Raises DecodeError, and NotReady."""
        if len(body) < self.HEAD_BYTES or body[0]:
            text = "the body is no record of a registry, which begins with the byte 0 and the schema's number"
            raise DecodeError(text, offset=0)
        number = int.from_bytes(body[1:5], "big")
        if self._cache is None:
            return number, self._from_folder(number)
        key = (self._prepare, number)
        return number, self._cache.get(key, f"schema {number}", lambda registry: self._fetch(registry, number))

    def write_head(self) -> bytes:
        """The bytes in front of a written record. Raises EncodeError, and NotReady."""
        options = self._options
        if self._cache is None:
            stem = PurePosixPath(options.schema or "").stem
            if not stem.isdecimal() or int(stem) >= 2**32:
                text = (
                    "the id of the schema is not known, so no record of a registry can be written. "
                    "Use a numbered schema from the registry's folder, or set registry to its URL"
                )
                raise EncodeError(text, code="M390", place="body")
            return b"\0" + int(stem).to_bytes(4, "big")
        if options.subject is None or self._own is None:
            raise EncodeError("writing a record of a registry needs schema and subject", code="M390", place="body")
        is_preview = options.register and self._context.is_preview()
        key = (options.subject, self._own_hash, options.register, is_preview)
        find = partial(self._find_head, options.subject, self._own, is_preview)
        return self._cache.get(key, f"the id of {options.schema}", find)

    def _find_head(self, subject: str, schema: Schema, is_preview: bool, registry: SchemaRegistry) -> bytes:
        """Finds or registers the schema in the registry, and returns the five bytes that begin its records.

        A preview registers nothing. Its records have the id 0 where the bus would register the schema.
        """
        try:
            ask = registry.register if self._options.register and not is_preview else registry.find
            number = ask(subject, schema).id
        except NotRegistered as error:
            if not is_preview:
                raise NotRegistered(f"{error}. Register it first").with_remedies(_REGISTER.of()) from error
            number = 0
        return b"\0" + number.to_bytes(4, "big")

    def _fetch(self, registry: SchemaRegistry, number: int) -> T:
        try:
            if not 0 < number < 2**31:
                raise NotRegistered("a registry gives no such id")
            schema = registry.fetch(number)
            if schema.kind != self._kind:
                raise ValueError(f"its type is {schema.kind}, and the step reads {self._kind}")
            return self._prepare(schema)
        except NotRegistered as error:
            raise DecodeError(f"the registry does not know schema {number}: {error}", code="M921") from error
        except ValueError as error:
            raise DecodeError(f"schema {number} of the registry cannot be used: {error}", code="M921") from error

    def _read_file(self, number: int) -> T:
        name = f"{self._options.registry}/{number}{SUFFIX_OF_KIND[self._kind]}"
        try:
            return self._prepare(SchemaFiles(self._context.resource).read(name, self._kind))
        except (OptionError, FileNotFoundError) as error:
            message = f"there is no {name} for schema {number}. Fetch it from the registry"
            raise DecodeError(message, code="M390", offset=1).with_remedies(_FETCH.of()) from error
        except ValueError as error:
            raise DecodeError(f"{name}: {error}", code="M390", offset=1) from error


def _texts_of(schema: Schema) -> list[Any]:
    return [schema.kind, schema.text, {name: other.text for name, other in schema.dependencies().items()}]
