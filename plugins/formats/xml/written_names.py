"""The names of elements and attributes in written XML, and the namespaces that must be declared for them.

The writer uses `NewNames` for a new document, and `KeptNames` for a tree that was read from XML.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from esb_plugins.formats.xml.read_names import Namespace, Path, ReadNames
from esb_plugins.formats.xml.tree_keys import BUILT_IN

from esb import EncodeError

_START_CHARACTERS: Final = (
    "A-Z_a-z\xc0-\xd6\xd8-\xf6\xf8-\u02ff\u0370-\u037d\u037f-\u1fff\u200c-\u200d\u2070-\u218f\u2c00-\u2fef"
    "\u3001-\ud7ff\uf900-\ufdcf\ufdf0-\ufffd\U00010000-\U000effff"
)
_LOCAL_NAME: Final = re.compile(f"[{_START_CHARACTERS}][{_START_CHARACTERS}0-9.\xb7\u0300-\u036f\u203f-\u2040-]*")
_MAX_VALID_CHARS: Final = 60_000
_URI: Final = re.compile("[^\x00-\x20\ud800-\udfff\ufffe\uffff]*")
_RESERVED_URIS: Final = (BUILT_IN["xml"], "http://www.w3.org/2000/xmlns/")


class InvalidName(EncodeError):
    """The `key` of a field cannot be the name of an element or attribute. `advice` is appended to the message."""

    def __init__(self, key: str, place: str, advice: str = "") -> None:
        super().__init__(f"{key[:60]!r} is no name for an element or attribute{advice}", code="M224", place=place)
        self.key = key


def is_name(key: str) -> bool:
    """Whether a key is an XML name, with or without a prefix."""
    return all(map(_LOCAL_NAME.fullmatch, key.split(":", 1)))


def is_declaration(key: str) -> bool:
    """Returns whether the key of a tree is `@xmlns` or `@xmlns:PREFIX`."""
    return key.partition(":")[0] == "@xmlns"


def split_declarations(element: Mapping[str, Any], place: str) -> tuple[dict[str, str], Mapping[str, Any]]:
    """Returns the namespaces that an element declares, by their prefixes, and its other fields. Raises EncodeError."""
    try:
        if "@xmlns" not in "".join(element):
            return {}, element
    except TypeError:  # the writer refuses a key that is no string
        return {}, element
    uri_of_key = {key: uri for key, uri in element.items() if is_declaration(key) and uri is not None}
    for key, uri in uri_of_key.items():
        if not _can_declare(key, uri):
            raise EncodeError(f"{key[:60]!r} cannot declare this namespace", code="M224", place=f"{place}.{key}")
    other_fields = {key: value for key, value in element.items() if not is_declaration(key)}
    return {key.partition(":")[2]: uri for key, uri in uri_of_key.items()}, other_fields


def _can_declare(key: str, uri: Any) -> bool:
    """Returns whether XML allows the key `@xmlns` or `@xmlns:PREFIX` to declare this URI."""
    _, colon, prefix = key.partition(":")
    if prefix in BUILT_IN:
        return bool(uri == BUILT_IN[prefix])
    is_uri = isinstance(uri, str) and _URI.fullmatch(uri) and uri not in _RESERVED_URIS
    return bool(is_uri and (not colon or (uri and prefix != "xmlns" and _LOCAL_NAME.fullmatch(prefix))))


class _ValidKeys:
    """A cache of the keys that are valid names in one encoding, by their prefixes. It takes no more when it is full."""

    def __init__(self) -> None:
        self.by_prefix: dict[str, set[str]] = {}
        self._chars = 0

    def add(self, prefix: str, key: str) -> None:
        if self._chars + len(key) <= _MAX_VALID_CHARS:
            self._chars += len(key)
            self.by_prefix.setdefault(prefix, set()).add(key)


class NewNames:
    """The names of a new document. A key with a prefix is in the namespace of the prefix, any other in the default one.

    All prefixes that the tree does not declare itself are declared at the root. `ready_keys` can be written as they
    are: they are valid, and their prefixes are declared.
    """

    def __init__(self, namespaces: Mapping[str, str], encoding: str, valid: _ValidKeys | None = None) -> None:
        self.namespaces = namespaces
        self.default = namespaces.get("", "")
        self.ready_keys: set[str] = set()
        self.allows_columns = False
        """Whether the elements of this document may be written in any order."""
        self._ready_prefixes: set[str] = set()
        self._valid = valid or _ValidKeys()
        self._encoding = encoding
        self._used_prefixes: dict[str, str] = {}
        self.declared: Mapping[str, str] = {}

    def within(self, declared: Mapping[str, str], place: str) -> NewNames:
        """Returns the `NewNames` for the content of an element that declares these namespaces."""
        for prefix in filter(None, declared):
            self.split_key(prefix, place)  # the encoding may lack its letters
        names = NewNames({**self.namespaces, **declared}, self._encoding, self._valid)
        names._used_prefixes = self._used_prefixes
        names.declared = {**self.declared, **declared}
        names.allows_columns = self.allows_columns
        return names

    def for_document(self, *, allows_columns: bool = False) -> NewNames:
        """Returns fresh names for another document, with the same namespaces but no used prefixes yet."""
        names = NewNames(self.namespaces, self._encoding, self._valid)
        names.allows_columns = allows_columns
        return names

    def element(self, key: str, place: str, declared: Mapping[str, str] | None = None) -> tuple[str, str, NewNames]:
        """Returns the name of an element, the declarations for its start tag, and the names for its content.

        `declared` has the namespaces that the element declares itself. Raises EncodeError for an invalid key.
        """
        if declared:
            name, _, inner_names = self.within(declared, place).element(key, place)
            return name, _format_declarations(declared), inner_names
        if key not in self.ready_keys:
            prefix = self.split_key(key, place)[0]
            if prefix and prefix != "xml":
                self.declare_prefix(prefix, self.namespaces[prefix])
            self._make_ready(prefix, key)
        return key, "", self

    def _make_ready(self, prefix: str, key: str) -> None:
        """Caches a key in `ready_keys`, as an XML name that can be written without a further check.

        The first key of a prefix brings all known keys of that prefix. Within an element that declares namespaces only
        the key is added: every element may do so, and each would copy all keys.
        """
        self.ready_keys.add(key)
        if not self.declared and prefix not in self._ready_prefixes:
            self._ready_prefixes.add(prefix)
            self.ready_keys.update(self._valid.by_prefix.get(prefix, ()))

    def attribute(self, key: str, place: str) -> tuple[str, str]:
        """Returns the name of an attribute and the declarations that it needs.

        Without a prefix an attribute is in no namespace.
        """
        name, declarations, _ = self.element(key, place)
        return name, declarations

    def declare_prefix(self, prefix: str, uri: str) -> tuple[str, str]:
        """Notes that the document uses a prefix, such as `xsi`.

        Returns the prefix and an empty declaration, because the root declares it.
        """
        if prefix not in self.declared:
            self._used_prefixes[prefix] = uri
        return prefix, ""

    def root_declarations(self, start_tag: str) -> str:
        """Returns the namespace declarations that the root needs besides those in its start tag."""
        used = self._used_prefixes
        default = format_declaration("", self.default) if self.default and ' xmlns="' not in start_tag else ""
        return default + "".join([format_declaration(prefix, used[prefix]) for prefix in sorted(used)])

    def split_key(self, key: str, place: str, *, is_known: bool = False) -> tuple[str, str]:
        """Returns the prefix and the local name of a key.

        Raises EncodeError for an invalid name, and for an unknown prefix unless `is_known`.
        """
        prefix, _, local = key.rpartition(":")
        is_declared = not prefix or is_known or prefix in self.namespaces
        if is_declared and key in self._valid.by_prefix.get(prefix, ()):
            return prefix, local
        if "xmlns" in (prefix, key):
            hint = 'Give the write step namespaces = { default = "urn:...", PREFIX = "urn:..." }'
            raise EncodeError(f"{key[:60]!r} is no name for an element or attribute. {hint}", code="M224", place=place)
        if not is_name(key):
            raise InvalidName(key, place)
        if not is_declared:
            message = f'"{key[:60]}": the prefix "{prefix}" is not under [namespaces]'
            raise EncodeError(message, code="M224", place=place)
        try:
            key.encode(self._encoding)
        except UnicodeEncodeError:
            raise EncodeError(f"the name {key[:60]!r} is not in {self._encoding}", code="M225", place=place) from None
        self._valid.add(prefix, key)
        return prefix, local


class KeptNames:
    """The names of a document that was read from XML. A name has the namespace that it had at its path in the original;
    a new name has the namespace of its parent.

    `scope` maps the prefixes that are declared here to their URIs. The root declares the same prefixes as the original.
    """

    def __init__(
        self,
        read_names: ReadNames,
        new_names: NewNames,
        path: Path,
        scope: dict[str, str] | None,
        parent_namespace: Namespace | None,
    ) -> None:
        self.ready_keys: frozenset[str] = frozenset()
        self._prefixes_here = set() if parent_namespace is None else {parent_namespace.prefix}
        self._read_names = read_names
        self._new_names = new_names
        self._path = path
        self._scope = scope
        self._parent_namespace = parent_namespace
        self._moved: Mapping[str, Namespace] = {}  # by `@xmlns`: the new namespace for a URI of the original

    def element(self, key: str, place: str, declared: Mapping[str, str] | None = None) -> tuple[str, str, KeptNames]:
        """Returns the name of an element, the declarations for its start tag, and the names for its content.

        If `declared` moves the element to another namespace, its descendants from the same namespace move with it.
        """
        path = (*self._path, key)
        names = self._new_names.within(declared, place) if declared else self._new_names
        moved = self._moved
        namespace = self._read_names.namespaces.get(path)
        prefix, local = names.split_key(key, place, is_known=namespace is not None)
        if namespace is None and prefix:
            namespace = Namespace(names.namespaces[prefix], prefix)
        elif namespace is None:
            inherited = None if "" in names.declared else self._parent_namespace
            namespace = inherited or Namespace(names.default, "")
        own_prefix = prefix if not declared or prefix in declared else moved.get(namespace.uri, namespace).prefix
        if declared and own_prefix in declared:
            moved = {**moved, namespace.uri: Namespace(declared[own_prefix], own_prefix)}
            namespace = moved[namespace.uri]
        elif moved and path in self._read_names.namespaces:
            namespace = moved.get(namespace.uri, namespace)
        scope = dict(self._scope) if self._scope is not None else self._root_scope(namespace)
        scope.update(declared or ())
        if self._scope is None:
            declarations = _format_declarations(scope)
        else:
            declarations = _format_declarations(declared) if declared else ""
        declarations += _declare(scope, namespace)
        inner_names = KeptNames(self._read_names, names, path, scope, parent_namespace=namespace)
        inner_names._moved = moved
        inner_names._prefixes_here.update(declared or ())
        if self._scope is None:
            inner_names._prefixes_here.update(scope)
        return _qualified_name(namespace.prefix, local), declarations, inner_names

    def attribute(self, key: str, place: str) -> tuple[str, str]:
        """Returns the name of an attribute, with its original prefix, and the declarations that it needs."""
        namespace = self._read_names.namespaces.get((*self._path, f"@{key}"))
        prefix, local = self._new_names.split_key(key, place, is_known=namespace is not None)
        if namespace is None and prefix:
            namespace = Namespace(self._new_names.namespaces[prefix], prefix)
        if namespace is None:
            return local, ""
        written_prefix, declarations = self.declare_prefix(namespace.prefix, namespace.uri)
        return f"{written_prefix}:{local}", declarations

    def declare_prefix(self, prefix: str, uri: str) -> tuple[str, str]:
        """Returns the prefix to write for a namespace, and its declaration if one is needed.

        The prefix gets a number when the element uses it for another URI.
        """
        assert self._scope is not None
        free_prefix = prefix
        number = 0
        while free_prefix in self._prefixes_here and self._scope.get(free_prefix) != uri:
            number += 1
            free_prefix = f"{prefix}{number}"
        self._prefixes_here.add(free_prefix)
        return free_prefix, _declare(self._scope, Namespace(uri, free_prefix))

    def root_declarations(self, start_tag: str) -> str:
        """Returns "", because every element declares its own namespaces."""
        return ""

    def _root_scope(self, namespace: Namespace) -> dict[str, str]:
        """Returns the prefixes that the root declares, without the one of its own namespace, which is declared
        separately."""
        return {prefix: uri for prefix, uri in self._read_names.declared.items() if prefix != namespace.prefix}


def _declare(scope: dict[str, str], namespace: Namespace) -> str:
    """Adds the prefix to the scope. Returns the declaration, or "" when the prefix is declared already."""
    if namespace.prefix == "xml" or scope.get(namespace.prefix, "") == namespace.uri:
        return ""
    scope[namespace.prefix] = namespace.uri
    return format_declaration(namespace.prefix, namespace.uri)


def _format_declarations(scope: Mapping[str, str]) -> str:
    return "".join([format_declaration(prefix, scope[prefix]) for prefix in sorted(scope)])


def format_declaration(prefix: str, uri: str) -> str:
    """Returns the attribute that declares a namespace, with a space before it.

    The prefix "" is the default namespace.
    """
    quoted = uri.replace("&", "&amp;").replace("<", "&lt;").replace('"', "&quot;")
    return f' xmlns:{prefix}="{quoted}"' if prefix else f' xmlns="{quoted}"'


def _qualified_name(prefix: str, local: str) -> str:
    return f"{prefix}:{local}" if prefix else local


def encoding_label(name: str) -> str:
    """Returns the name of an encoding in an XML declaration."""
    if name.startswith("iso8859"):
        return name.replace("iso8859", "ISO-8859")
    if name.startswith("cp125"):
        return f"windows-{name[2:]}"
    labels = {"utf-8": "UTF-8", "utf-8-sig": "UTF-8", "ascii": "US-ASCII", "utf-16": "UTF-16", "latin-1": "ISO-8859-1"}
    return labels.get(name, name.replace("_", "-"))
