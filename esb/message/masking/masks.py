"""Hides values in texts, trees, headers and URLs: in their fields, and wherever a text repeats them."""

import re
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from copy import copy
from typing import Any, Final
from urllib.parse import unquote, urlsplit, urlunsplit

from esb.message.masking.conditions import mask_constants
from esb.message.masking.encodings import (
    MAX_WORD_CHARS,
    MIN_CUT_CHARS,
    base64_texts,
    count_equal,
    find_encoded,
    fold_signs,
    is_binary,
    searchable_text,
    shorten_words,
    unescape,
)
from esb.message.masking.named_fields import NamedFields
from esb.message.masking.secret_search import search_for
from esb.redaction import (
    HIDDEN,
    LOGIN_HEADERS,
    MAX_CACHED_NAMES,
    MIN_SECRET_CHARS,
    SECRET_WORDS,
    SOURCE_FACTS,
    Secrets,
    hide_quoted,
    is_hidden_name,
    mask_login,
)

MIN_VALUE_CHARS: Final = 3
"""Shorter values are hidden only in their fields."""

PROTECTED_FIELD: Final = "(protected)"
"""Stands for the name of a field that a step protects. Other fields of that name are not hidden."""

_MIN_CHARS_IN_WORD: Final = 8
"""A shorter value is found only as a whole word."""
_REST_OF_WORD: Final = re.compile(r"[\w+/=]*", re.ASCII)
_MAX_SEARCHED_HEADS: Final = 100

NamedValue = tuple[str, str]
"""The name of a hidden field, and its value."""
Hit = tuple[int, int, NamedValue]

_WORD: Final = re.compile(r"@?[\w:-]+")
_OWN_FIELD: Final = re.compile(rf"(?<![\w.])(?:source\.(?:{'|'.join(sorted(SOURCE_FACTS))})|message\.\w+)\b")
"""A field in an expression that esb has filled, not the sender."""
_ROOT_OR_CHOICE: Final = re.compile(r"""^body(?=[.\[]|$)|\[(?:\d+|@?\w+!?=[^]]*)\]""")
_BODY_PATH: Final = re.compile(r"(?<![\w./-])body\b(?:\.\??[\w@]++(?!\()|\[[^]]*\])*+")
"""A path in an expression, without the name of a method behind it."""
_NOT_WHOLE: Final = re.compile(
    rf"""\b(?:size|has)\({_BODY_PATH.pattern}|{_BODY_PATH.pattern}\.size\(|\w\({_BODY_PATH.pattern}, *["']"""
)
"""A path that is only counted or tested, or from which a function such as `hl7` selects a field."""
_SCHEME: Final = re.compile(r"\b(Bearer|Basic)(\s+)[A-Za-z0-9+/=._~-]{8,}", re.IGNORECASE)
_ALIAS: Final = re.compile(r"\*\*\*|(?:pii|phi|pci|secret|hidden):[0-9a-f]{8}|VALUE`")
"""A replacement, or the placeholder at the end of a command in an advice."""
_BETWEEN_VALUES: Final = re.compile(r'"[^"]{0,200}"\s{0,9}:|<[\w/:.-]{1,200}|["<>{}\[\],;|^~=\t\r\n]')
"""The names of fields in JSON and XML, and the separators of text formats."""
_MAX_NESTING: Final = 2


def has_replacement(text: str) -> bool:
    """Whether a masked text has `***` or a pseudonym in place of a value."""
    return _ALIAS.search(text) is not None


def _fold(text: str) -> str:
    """Normalises a text for a search: lower case, one kind of quote, and a space for `+`. Its length stays."""
    return fold_signs(text).replace("İ", "i").replace("ς", "σ").lower()


def _list_names(path: str) -> list[str]:
    """The names of the fields in a path, in lower case."""
    return re.findall(r"\w+", _ROOT_OR_CHOICE.sub(" ", path.lower()))


def _reads_path(expression: str, path: str) -> bool:
    """Whether an expression has all names of a path, or reads a whole map or list that contains it."""
    names = _list_names(path)
    if set(names or ["body"]) <= set(re.findall(r"\w+", expression.lower())):
        return True
    wholes = map(_list_names, _BODY_PATH.findall(_NOT_WHOLE.sub(" ", expression)))
    return any(names[: len(whole)] == whole for whole in wholes)


def _most_similar(values: Sequence[str], text: str) -> tuple[int, str]:
    """Finds the sorted value that has the longest prefix in common with a text. Returns that length and the value."""
    at = bisect_left(values, text)
    return max((count_equal(value, text), value) for value in values[max(at - 1, 0) : at + 1])


class KnownValues:
    """Finds the values of hidden fields outside of their fields, in any case and encoding. The time of a search grows
    with the text, not with the number of values."""

    def __init__(self, named_values: Mapping[str, NamedValue] = {}) -> None:
        self._named_values = named_values
        self._lengths: dict[str, set[int]] = {}
        self._long: dict[str, list[str]] = {}
        for text in sorted(named_values):
            self._lengths.setdefault(text[:MIN_VALUE_CHARS], set()).add(len(text))
            if len(text) > MIN_CUT_CHARS:
                self._long.setdefault(text[:MIN_CUT_CHARS], []).append(text)

    def with_values(self, named_values: Iterable[NamedValue]) -> KnownValues:
        """Returns a search for these values and for further ones, each of at least `MIN_VALUE_CHARS` characters."""
        more = {
            _fold(text): named_value
            for named_value in named_values
            for text in (named_value[1], named_value[1].upper())
        }
        return self if more.keys() <= self._named_values.keys() else KnownValues({**more, **self._named_values})

    def replace(self, text: str, alias: Callable[[str, str], str]) -> str:
        """The text with the alias of each value in its place. Base64 that contains a value is replaced as a whole."""
        if not self._named_values:
            return text
        pieces = []
        done = 0
        for start, end, named_value in sorted(find_encoded(text, self._find_plain), key=lambda hit: (hit[0], -hit[1])):
            if start >= done:
                pieces += [text[done:start], alias(*named_value)]
            if end > done:
                rest = _REST_OF_WORD.match(text, end) if end - start >= MAX_WORD_CHARS else None
                done = end if rest is None else rest.end()
        return "".join(pieces) + text[done:]

    def _find_plain(self, text: str) -> Iterator[Hit]:
        text = _fold(text)
        for start in self._starts(text):
            for length in self._lengths[text[start : start + MIN_VALUE_CHARS]]:
                end = start + length
                named_value = None if end > len(text) else self._named_values.get(text[start:end])
                if named_value is None:
                    continue
                if length >= _MIN_CHARS_IN_WORD or not (
                    text[start - 1 : start].isalnum() or text[end : end + 1].isalnum()
                ):
                    yield start, end, named_value
            if values := self._long.get(text[start : start + MIN_CUT_CHARS]):
                length, value = _most_similar(values, text[start : start + MAX_WORD_CHARS])
                end = start + length
                if length >= 2 * MIN_CUT_CHARS or end == len(text) or text.startswith("...", end):
                    yield start, end, self._named_values[value]

    def _starts(self, text: str) -> Iterator[int]:
        """The positions at which a value may begin."""
        if len(self._lengths) > _MAX_SEARCHED_HEADS:
            yield from (at for at in range(len(text)) if text[at : at + MIN_VALUE_CHARS] in self._lengths)
            return
        for head in self._lengths:
            at = -1
            while (at := text.find(head, at + 1)) >= 0:
                yield at


def _hide_all(name: str, value: Any) -> str:
    return HIDDEN


class Mask:
    """Hides fields named like a secret, fields of `[bus] hide` and of contracts, logins, and the secrets themselves
    wherever they stand. `alias` returns the replacement of a field's value. `protected` has the paths that steps
    protect, by route. Their values are hidden in the keys, placeholders and tables of that route."""

    def __init__(
        self,
        hide: Iterable[str] = (),
        secrets: Secrets | None = None,
        alias: Callable[[str, Any], str] | None = None,
        protected: Mapping[str, Iterable[str]] = {},
    ) -> None:
        self._protected = protected
        self._hide = frozenset(name.lower() for name in hide)
        self._secrets = secrets
        self._alias = alias or _hide_all
        self._known = KnownValues()
        self._hides_quoted = False
        self._hidden_names: dict[str, bool] = {}

    @property
    def has_fields(self) -> bool:
        """Whether the configuration names hidden fields."""
        return bool(self._hide)

    @property
    def _fields(self) -> NamedFields:
        return NamedFields(self.hides, self.alias)

    def alias(self, name: str, value: Any) -> str:
        """Returns the text that is shown in place of a hidden field's value.

        A value that is such a replacement already stays, because a stored text is masked again for display.
        """
        return value if isinstance(value, str) and _ALIAS.fullmatch(value) else self._alias(name, value)

    def secret_values(self) -> frozenset[str]:
        """The secrets that this mask hides wherever they stand."""
        return frozenset() if self._secrets is None else self._secrets.known_values()

    def hides(self, name: str) -> bool:
        """Whether a field of this name is hidden."""
        hidden = self._hidden_names.get(name)
        if hidden is None:
            local = name.rpartition(":")[2].removeprefix("@").lower()
            hidden = (
                is_hidden_name(local) or local in LOGIN_HEADERS or local in self._hide or name.lower() in self._hide
            )
            if len(self._hidden_names) < MAX_CACHED_NAMES:
                self._hidden_names[name] = hidden
        return hidden

    def hidden_field_in(self, expression: str, route: str = "") -> str | None:
        """The first hidden field that an expression names; None when there is none.

        For an expression of a `route` it is `PROTECTED_FIELD` if the expression reads a protected path.
        """
        text = _OWN_FIELD.sub("", expression)
        hidden = next((word for word in _WORD.findall(text) if self.hides(word)), None)
        if hidden is not None or route not in self._protected:
            return hidden
        is_protected = any(_reads_path(text, path) for path in self._protected[route])
        return PROTECTED_FIELD if is_protected else None

    def with_values_of(self, *bodies: Any, source: Mapping[str, Any] = {}) -> Mask:
        """A mask that also hides the values of these bodies' hidden fields wherever a target's response, an error or
        another body repeats them. A body is bytes, a text or a tree; `source` has the fields that a source recorded."""
        content = {name: value for name, value in source.items() if name not in SOURCE_FACTS}
        return self._with_named_values(self._find_named_values([*bodies, content], _MAX_NESTING))

    def with_placeholders(self, values: Mapping[str, str], route: str = "", *, all_hidden: bool = False) -> Mask:
        """Returns a mask that also hides the values of a target's placeholders whose expressions name a hidden
        field.
        """
        fields = {expression: self.hidden_field_in(expression, route) for expression in values}
        return self._with_named_values(
            (field or "", text)
            for expression, field in fields.items()
            if field or all_hidden
            for text in (values[expression], unquote(values[expression]))
        )

    def with_all_values_of(self, *bodies: bytes) -> Mask:
        """Returns a mask that also hides every value of these bodies, since steps may have derived them from hidden
        values.
        """
        texts = (text for body in bodies for text in _BETWEEN_VALUES.split(shorten_words(searchable_text(body))))
        return self._with_named_values(("", unescape(text)) for text in texts)

    def with_secrets(self, secrets: Secrets | None) -> Mask:
        """A mask that hides these secrets in place of its own."""
        mask = copy(self)
        mask._secrets = secrets
        return mask

    def with_quoted_hidden(self) -> Mask:
        """A mask for the errors about a message whose hidden values are unknown: it hides all that they quote."""
        mask = copy(self)
        mask._hides_quoted = True
        return mask

    def _with_named_values(self, named_values: Iterable[NamedValue]) -> Mask:
        shortest = MIN_VALUE_CHARS if self._hide or self._protected else MIN_SECRET_CHARS
        mask = copy(self)
        mask._known = self._known.with_values(
            (name, leaf)
            for name, value in named_values
            for leaf in _leaf_texts(value)
            if len(leaf) >= shortest and leaf not in ("true", "false", "null") and not _ALIAS.fullmatch(leaf)
        )
        return mask

    def _find_named_values(self, tree: Any, nesting: int) -> Iterator[tuple[str, Any]]:
        """Yields the name and the value of each field of a tree that must be masked, also in documents that are
        embedded in its strings.
        """
        waiting = [tree]
        while waiting:
            item = waiting.pop()
            if isinstance(item, Mapping):
                for key, value in item.items():
                    if self.hides(str(key)):
                        yield str(key), value
                    else:
                        waiting.append(value)
            elif isinstance(item, (list, tuple)):
                waiting += item
            elif isinstance(item, (str, bytes)) and len(item) > MIN_SECRET_CHARS:
                yield from self._find_in_text(searchable_text(item) if isinstance(item, bytes) else item, nesting)

    def _find_in_text(self, text: str, nesting: int) -> Iterator[tuple[str, Any]]:
        found: list[tuple[str, Any]] = []

        def collect(name: str, value: Any) -> str:
            found.append((name, value))
            return HIDDEN

        short = shorten_words(text)
        if self._may_be_named_in(short):
            short = NamedFields(self.hides, collect).mask_body(short)
            yield from found
        if not nesting:
            return
        if (plain := unescape(short)) != short:
            yield from self._find_in_text(plain, nesting - 1)
        for _, _, content in base64_texts(text, longer_than=2 * MIN_SECRET_CHARS):
            if not is_binary(content):
                yield from self._find_in_text(content, nesting - 1)

    def _may_be_named_in(self, text: str) -> bool:
        """Whether the name of a hidden field may be in a text. It is quick, and may be true for a part of a word."""
        lower = text.lower()
        return any(name in lower for names in (self._hide, SECRET_WORDS, LOGIN_HEADERS) for name in names)

    def body(self, text: str) -> str:
        """A masked document. Documents within it, escaped or in Base64, are masked too."""
        return self.with_values_of(text)._outside_fields(self._fields.mask_body(text))

    def csv_delimiter(self, text: str) -> str:
        """The delimiter of a CSV text whose first line names a hidden field; "" for any other text."""
        return self._fields.csv_delimiter(text)

    def text(self, text: str) -> str:
        """A masked text in any form: JSON, XML, form fields, headers or prose."""
        # A field without quotes ends at the first space, and the rest of its value would not be recognised afterwards.
        return self._outside_fields(self._fields.mask_text(self._replace_known(text)))

    def condition(self, text: str) -> str:
        """An expression without the constants that it compares with hidden fields."""
        return mask_constants(text, self.hides)

    def _outside_fields(self, text: str) -> str:
        return self.values(mask_login(_SCHEME.sub(rf"\1\2{HIDDEN}", text)))

    def values(self, text: str) -> str:
        """The text with known secrets and known values replaced, wherever they stand."""
        text = self._replace_known(text)
        return hide_quoted(text) if self._hides_quoted else text

    def _replace_known(self, text: str) -> str:
        if secrets := self.secret_values():
            text = search_for(secrets, MIN_CUT_CHARS if "..." in text else None).hide(text)
        return self._known.replace(text, self.alias)

    def headers(self, headers: Mapping[str, str]) -> dict[str, str]:
        """The headers with `***` for logins and other secret values."""
        return {name: self._header(name, value) for name, value in headers.items()}

    def _header(self, name: str, value: str) -> str:
        """Masks the value of one header. If it is XML, such as a header block, its hidden elements are masked too."""
        if self.hides(name):
            return self.alias(name, value)
        return self.text(value) if value.startswith("<") else self._leaf(_SCHEME.sub(rf"\1\2{HIDDEN}", value))

    def url(self, url: str) -> str:
        """The URL with its login and the values of secret query fields hidden."""
        parts = urlsplit(url)
        return self.values(mask_login(urlunsplit(parts._replace(query=self._fields.mask_pairs(parts.query)))))

    def tree(self, tree: Any) -> Any:
        """A copy of a plain tree in which hidden fields hold the replacement of their value."""
        if isinstance(tree, dict):
            return {
                key: self.alias(str(key), value) if self.hides(str(key)) else self.tree(value)
                for key, value in tree.items()
            }
        if isinstance(tree, list):
            return [self.tree(item) for item in tree]
        return self._leaf(tree) if isinstance(tree, str) else tree

    def _leaf(self, text: str) -> str:
        """Masks one string of a tree or one header. If it is a URL, its hidden query fields are masked too."""
        return self.values(self._fields.mask_pairs(text) if "?" in text else text)

    def source(self, source: Mapping[str, Any]) -> dict[str, Any]:
        """The masked fields that a source has recorded for a message."""
        mask = self.with_values_of(source=source)
        return {
            name: mask.alias(name, value) if name not in SOURCE_FACTS and mask.hides(name) else mask.tree(value)
            for name, value in source.items()
        }


def _leaf_texts(value: Any) -> Iterator[str]:
    """All texts in a value; for XML the texts between the tags."""
    if isinstance(value, (Mapping, list, tuple)):
        items = value.values() if isinstance(value, Mapping) else value
        for item in items:
            yield from _leaf_texts(item)
    elif value is not None and not isinstance(value, bool):
        whole = searchable_text(value) if isinstance(value, bytes) else str(value)
        yield from (text for part in re.split(r"<[^<>@]*>", whole) if (text := part.strip()))


def mask(text: str, hide: Iterable[str] = ()) -> str:
    """`text` with the values of secret-named fields hidden."""
    return Mask(hide).text(text)
