"""Puts secrets into the texts of a login's request, and takes them out of its response."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from esb.expressions.secret_references import REFERENCE
from esb.message.masking.encodings import MIN_CUT_CHARS, searchable_text
from esb.message.masking.secret_search import SecretSearch

_MAX_REFUSAL_CHARS: Final = 65_536

Resolve = Callable[[str | None, str], str]
"""Reads a configured value, which may be `secret:NAME`, and names its key in an error. Raises Unauthorized."""


class SecretTexts:
    """Replaces each `secret:NAME` in the texts of one request by its value.

    `values` collects the secrets that were used, so that they can be hidden in the response.
    """

    def __init__(self, resolve: Resolve) -> None:
        self._resolve = resolve
        self.values: set[str] = set()

    def text(self, text: str, escape: Callable[[str], str] = str) -> str:
        """The text with the escaped value of each `secret:NAME`."""
        return REFERENCE.sub(lambda found: escape(self._read(found[1] or found[2])), text)

    def tree(self, value: Any) -> Any:
        """Returns nested maps and lists with the secrets filled into all their strings."""
        if isinstance(value, Mapping):
            return {name: self.tree(item) for name, item in value.items()}
        if isinstance(value, list):
            return [self.tree(item) for item in value]
        return self.text(value) if isinstance(value, str) else value

    def fields(self, fields: Mapping[str, str | int | bool]) -> dict[str, str]:
        """Returns the fields of a form, or headers, as strings with the secrets filled in."""
        return {name: self.text(item) if isinstance(item, str) else str(item).lower() for name, item in fields.items()}

    def _read(self, name: str) -> str:
        value = self._resolve(f"secret:{name}", name)
        self.values.add(value)
        return value


def without_secrets(body: bytes, secrets: Iterable[str]) -> bytes:
    """Returns the beginning of a response body in UTF-8, with `***` in place of each of the secrets."""
    text = searchable_text(body)[:_MAX_REFUSAL_CHARS]
    return SecretSearch(frozenset(secrets), MIN_CUT_CHARS).hide_in_error(text).encode()
