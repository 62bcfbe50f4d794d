"""Puts secrets into the texts of a login's request, and takes them out of its response."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from esb.expressions.secret_references import REFERENCE
from esb.message.masking import spellings_of
from esb.redaction import HIDDEN

Resolve = Callable[[str | None, str], str]
"""Reads a configured value, which may be `secret:NAME`, and names its key in an error. Raises Unauthorized."""


class SecretTexts:
    """Fills the texts of one request. `values` are the secrets that it has used."""

    def __init__(self, resolve: Resolve) -> None:
        self._resolve = resolve
        self.values: set[str] = set()

    def text(self, text: str, escape: Callable[[str], str] = str) -> str:
        """The text with the escaped value of each `secret:NAME`."""
        return REFERENCE.sub(lambda found: escape(self._read(found[1] or found[2])), text)

    def tree(self, value: Any) -> Any:
        if isinstance(value, Mapping):
            return {name: self.tree(item) for name, item in value.items()}
        if isinstance(value, list):
            return [self.tree(item) for item in value]
        return self.text(value) if isinstance(value, str) else value

    def fields(self, fields: Mapping[str, str | int | bool]) -> dict[str, str]:
        """The fields of a form, or headers."""
        return {name: self.text(item) if isinstance(item, str) else str(item).lower() for name, item in fields.items()}

    def _read(self, name: str) -> str:
        value = self._resolve(f"secret:{name}", name)
        self.values.add(value)
        return value


def without_secrets(body: bytes, secrets: Iterable[str]) -> bytes:
    """A response with `***` for each spelling of each secret."""
    for text in sorted({text for secret in secrets if secret for text in spellings_of(secret)}, key=len, reverse=True):
        body = body.replace(text.encode("utf-8", "replace"), HIDDEN.encode())
    return body
