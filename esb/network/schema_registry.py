"""A blocking client for a schema registry with Confluent's API."""

import asyncio
import threading
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, cast
from urllib.parse import quote

import msgspec
from msgspec import Struct

from esb.errors import Rejected, Unauthorized, Unavailable
from esb.message.schemas import MAX_REFERENCES, SUFFIX_OF_KIND, Schema, SchemaKind
from esb.network.tls import Tls
from esb.network.tokens import post_form, send_request
from esb.plugin.context import Auth
from esb.redaction import one_line

_MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"
_MAX_RESPONSE_BYTES: Final = 16_000_000
_NOT_FOUND: Final = (40401, 40402, 40403)
"""The registry's codes for an unknown subject, version and schema. Any other 404 is that of a proxy or a wrong path."""
_READ_ONLY: Final = 42205


class NotRegistered(Rejected):
    """The registry says that it has no such subject, version or schema."""


class Incompatible(Rejected):
    """The schema does not fit the earlier versions of its subject."""


class _NoSuchPath(Unavailable):
    """The server does not have this part of the API."""


class Reference(Struct, frozen=True):
    """A schema's reference to another schema: the name by which it is imported, its subject and its version."""

    name: str
    subject: str
    version: int


class Registered(Struct, frozen=True, kw_only=True, rename={"kind": "schemaType"}):
    """A schema as the registry returns it. The answer for an id has only the text, the kind and the references."""

    schema: str
    kind: str = "AVRO"
    references: list[Reference] | None = None
    id: int = 0
    subject: str = ""
    version: int = 0


class _Id(Struct):
    """The registry's response to the registration of a schema."""

    id: int


class _Failure(Struct):
    """The JSON body of the registry's error response."""

    error_code: int = 0
    message: str | None = None


class _Verdict(Struct):
    """The registry's response to a compatibility check of a schema."""

    is_compatible: bool
    messages: list[str] = []


class SchemaRegistry:
    """A blocking client for the schema registry at `url`, which may have a path.

    Every method raises DeliveryError. `auth` must be used by nobody else: it runs in the threads of the callers.
    """

    def __init__(self, url: str, auth: Auth | None = None, tls: Tls = Tls(), folder: Path = Path()) -> None:
        self.url = url.rstrip("/")
        self._auth = auth
        self._tls = tls
        self._folder = folder
        self._login_lock = threading.Lock()
        if auth is not None:
            auth.set_token_client(partial(post_form, tls=tls, folder=folder))

    def fetch(self, number: int) -> Schema:
        """The schema with this id and all that it refers to."""
        return self.resolve(self._request(Registered, f"schemas/ids/{number}"))

    def resolve(self, found: Registered) -> Schema:
        """Fetches the references of a schema. Raises ValueError for an unknown type, too many, or a circle."""
        if found.kind not in SUFFIX_OF_KIND:
            raise ValueError(f"its type is {found.kind:.40}")
        return self._resolve(found, cast(SchemaKind, found.kind), {})

    def _resolve(self, found: Registered, kind: SchemaKind, known: dict[tuple[str, int], Schema | None]) -> Schema:
        references = []
        for reference in found.references or ():
            key = (reference.subject, reference.version)
            if key not in known and len(known) < MAX_REFERENCES:
                known[key] = None
                # A subject that is deleted keeps its schemas for the records that were written with them.
                path = f"{_subject_path(reference.subject)}/versions/{reference.version}?deleted=true"
                known[key] = self._resolve(self._request(Registered, path), kind, known)
            if (other := known.get(key)) is None:
                raise ValueError(f"its references form a circle, or are over {MAX_REFERENCES}")
            references.append((reference.name, other))
        return Schema(kind, found.schema, tuple(references))

    def list_versions(self, subjects: Sequence[str]) -> Iterator[Registered]:
        """Every version of these subjects, or of all subjects."""
        for subject in subjects or self._request(list[str], "subjects"):
            for version in self._request(list[int], f"{_subject_path(subject)}/versions"):
                yield self._request(Registered, f"{_subject_path(subject)}/versions/{version}")

    def find(self, subject: str, schema: Schema) -> Registered:
        """The version of a subject that has this schema. Raises NotRegistered."""
        return self._find(subject, self._describe(schema, {}, may_register=False))

    def register(self, subject: str, schema: Schema) -> Registered:
        """Registers the schema unless the subject has it, and before it each schema that it refers to, under the name
        of the reference. Raises Incompatible."""
        return self._register(subject, self._describe(schema, {}, may_register=True))

    def check(self, subject: str, schema: Schema) -> None:
        """Raises Incompatible when the registry would refuse the schema, and NotRegistered when it lacks a schema that
        this one refers to. Changes nothing."""
        self._check(subject, self._describe(schema, {}, may_register=False))

    def _describe(self, schema: Schema, versions: dict[str, int], *, may_register: bool) -> dict[str, Any]:
        """The schema as the body of a request. `versions` has the references that are known already."""
        for name, other in schema.references:
            if name not in versions:
                inner = self._describe(other, versions, may_register=may_register)
                versions[name] = (self._register if may_register else self._find)(name, inner).version
        body: dict[str, Any] = {"schema": schema.text}
        if schema.kind != "AVRO":
            body["schemaType"] = schema.kind
        if schema.references:
            body["references"] = [Reference(name, name, versions[name]) for name, _ in schema.references]
        return body

    def _find(self, subject: str, body: Mapping[str, Any]) -> Registered:
        try:
            found = self._request(Registered, _subject_path(subject), body)
        except NotRegistered:
            raise NotRegistered(f"the subject {subject} does not have this schema") from None
        # Apicurio finds a schema by its text alone. Readers would take the old files for records of the new ones.
        versions = {(one.name, one.version) for one in found.references or ()}
        if other := next((one for one in body.get("references", ()) if (one.name, one.version) not in versions), None):
            text = f"the subject {subject} has this text with another version of {other.name}"
            raise Incompatible(f"{text}. Change the text too, so that the registry makes a new version")
        return found

    def _register(self, subject: str, body: Mapping[str, Any]) -> Registered:
        """Registers a compatible schema under a subject, unless the subject has it, and returns its version.

        It looks first, because a registry that is read-only still finds what it has.
        """
        try:
            return self._find(subject, body)
        except NotRegistered:
            self._check(subject, body)
        number = self._request(_Id, f"{_subject_path(subject)}/versions", body).id
        return msgspec.structs.replace(self._find(subject, body), id=number)

    def _check(self, subject: str, body: Mapping[str, Any]) -> None:
        path = f"compatibility/{_subject_path(subject)}/versions"
        try:
            try:
                verdict = self._request(_Verdict, f"{path}?verbose=true", body)
            except _NoSuchPath, NotRegistered:  # in Confluent's registry `latest` ignores a transitive rule
                verdict = self._request(_Verdict, f"{path}/latest?verbose=true", body)
        except NotRegistered:
            return  # the first version
        if not verdict.is_compatible:
            reasons = f": {one_line('; '.join(verdict.messages), 400)}" if verdict.messages else ""
            raise Incompatible(f"the schema is not compatible with the subject {subject}{reasons}")

    def _request[T](self, kind: type[T], path: str, body: Mapping[str, Any] | None = None) -> T:
        headers = {"Accept": f"{_MEDIA_TYPE}, application/json", **self._login_headers()}
        data = None if body is None else msgspec.json.encode(body)
        if data is not None:
            headers["Content-Type"] = _MEDIA_TYPE
        tls = self._tls.client(self._folder)
        status, answer = send_request(f"{self.url}/{path}", data, headers, tls, _MAX_RESPONSE_BYTES)
        if status == 401 and self._auth is not None:
            with self._login_lock:
                self._auth.invalidate_token()
        if not 200 <= status < 300:
            raise _failure(status, answer)
        try:
            return msgspec.json.decode(answer, type=kind)
        except (msgspec.MsgspecError, ValueError, RecursionError) as error:
            raise Unavailable(f"the response is not that of a schema registry: {error}") from error

    def _login_headers(self) -> Mapping[str, str]:
        if self._auth is None:
            return {}
        with self._login_lock:
            return asyncio.run(self._auth.headers())


def _subject_path(subject: str) -> str:
    return f"subjects/{quote(subject, safe='')}"


def _failure(status: int, answer: bytes) -> Exception:
    try:
        failure = msgspec.json.decode(answer, type=_Failure)
    except msgspec.MsgspecError, ValueError, RecursionError:
        failure = _Failure()
    text = f"status {status}: {one_line(failure.message, 400)}" if failure.message else f"status {status}"
    if status == 404 and failure.error_code in _NOT_FOUND:
        return NotRegistered(text)
    if status == 409:
        return Incompatible(f"the schema is not compatible: {text}")
    if status in (401, 403):
        return Unauthorized(f"the login is refused: {text}")
    if failure.error_code == _READ_ONLY:
        return Unavailable(f"it is read-only: {text}")
    if status in (404, 405, 501):
        return _NoSuchPath(f"{text}. Check the path of the URL" if status == 404 else text)
    return Unavailable(text)
