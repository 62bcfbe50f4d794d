"""Writes a plain tree as XML. Refuses values that XML cannot hold without loss."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from functools import partial
from itertools import repeat
from typing import Any, Final, Literal

from esb_plugins.formats.scalars import scalar_text
from esb_plugins.formats.xml.columns import MIN_ITEMS, ColumnWriter
from esb_plugins.formats.xml.jsonml import split_element
from esb_plugins.formats.xml.layouts import Layout, Layouts
from esb_plugins.formats.xml.markup import divide_sections, respell_markup
from esb_plugins.formats.xml.read_names import Namespace, Path, ReadNames
from esb_plugins.formats.xml.reader import MIXED_KEY, TEXT_KEY
from esb_plugins.formats.xml.renaming import advise_renaming
from esb_plugins.formats.xml.tree_keys import BUILT_IN, XSI
from esb_plugins.formats.xml.value_prefixes import declare_value_prefixes
from esb_plugins.formats.xml.written_names import (
    InvalidName,
    KeptNames,
    NewNames,
    encoding_label,
    is_name,
    split_declarations,
)
from esb_plugins.formats.xml.written_values import SPECIAL_IN_ATTRIBUTE, escape, plain_text
from msgspec import Struct

from esb import EncodeError

_MAX_COLUMN_LEVELS: Final = 30
"""Columns take more frames of the stack for each level."""


class WriteOptions(Struct, frozen=True, kw_only=True):
    """The form of the output, from the options of the step `write`. `namespaces` maps prefixes to URIs; "" is the
    default namespace. `may_lose_order`: texts between elements are written before them."""

    root: str | None = None
    declaration: bool = True
    encoding: str = "utf-8"
    indent: int = 0
    namespaces: Mapping[str, str] = {}
    empty: Literal["short", "long"] = "short"
    cdata: Sequence[str] = ()
    nulls: Literal["nil", "omit", "empty"] | None = None
    jsonml: bool = False
    depth: int = 100
    may_lose_order: bool = False


class Writer:
    """Writes trees as new documents, and raises EncodeError with the path of a field that XML cannot hold.

    The recursive methods pass on the same arguments, in the same order:

    - `out` collects the pieces of the text.
    - `names` gives the names and the namespaces that apply at this element.
    - `separator` is the line break and the indentation before the element, or "" without `indent`.
    - `place` is the path of the field, for errors.
    - `depth` is the number of levels that may still be opened.
    """

    def __init__(self, options: WriteOptions) -> None:
        self._options = options
        self._names = NewNames({**BUILT_IN, **options.namespaces}, options.encoding)
        self._has_long_form = options.empty == "long"
        self._indentation = " " * options.indent
        self._layouts = Layouts()

    def kept_names(
        self, read_names: ReadNames, path: Path = (), parent_namespace: Namespace | None = None
    ) -> KeptNames:
        """Returns the `KeptNames` that choose namespaces and prefixes for writing into an original XML document.

        They apply below the element at `path`.
        """
        return KeptNames(
            read_names=read_names,
            new_names=self._names.for_document(),
            path=path,
            scope=None,
            parent_namespace=parent_namespace,
        )

    def write(
        self, tree: Any, read_names: ReadNames | None = None, doctype: str = "", original: Callable[[], str] = str
    ) -> bytes:
        """Writes a tree as a document.

        The same tree gives the same bytes. `read_names` has the namespaces of the document that the tree was read from.
        Its `doctype` is written if it names the root, and `original` gives its root element.
        """
        if read_names is not None:
            return self._write_document(tree, self.kept_names(read_names), doctype, original)
        with suppress(EncodeError, ValueError):  # only the order of the document finds the first error, with its place
            return self._write_document(tree, self._names.for_document(allows_columns=True), doctype, original)
        return self._write_document(tree, self._names.for_document(), doctype, original)

    def _write_document(
        self, tree: Any, names: NewNames | KeptNames, doctype: str, original: Callable[[], str]
    ) -> bytes:
        """Writes the root element, adds its namespaces, the DOCTYPE and the declaration, and encodes the text."""
        options = self._options
        out: list[str] = []
        separator = "\n" if options.indent else ""
        if options.jsonml:
            self._write_jsonml(out, tree, names, place="body", depth=options.depth)
        else:
            key, value = self.split_root(tree)
            try:
                self._write_element(out, key, value, names, separator, place=f"body.{key}", depth=options.depth)
            except InvalidName as error:
                raise InvalidName(error.key, error.place or "", advise_renaming(tree, error.key, is_name)) from None
        if not out:
            raise EncodeError("the root is null and would be left out", code="M294", place="body")
        out[0] += names.root_declarations(out[0])
        text = self.with_value_prefixes("".join(out), original)
        if options.cdata:
            text = self.with_markup(text)
        if doctype and re.split(r"[\s\[>]+", doctype)[1] == out[0][1:].partition(" ")[0]:
            text = f"{doctype}\n{text}"
        xml_declaration = (
            f'<?xml version="1.0" encoding="{encoding_label(options.encoding)}"?>\n' if options.declaration else ""
        )
        return encode_text(xml_declaration + text + separator, options.encoding)

    def with_value_prefixes(self, root: str, original: Callable[[], str]) -> str:
        """Adds to the text of a root element the declarations of the prefixes that its values use."""
        return declare_value_prefixes(root, self._names.namespaces, original)

    def with_markup(self, root: str) -> str:
        """Applies the options `cdata` and `empty` to the text of a root element."""
        return "".join(respell_markup(root, self._options.cdata, has_long_form=self._has_long_form))

    def write_fragments(self, key: str, value: Any, names: KeptNames, place: str) -> list[str]:
        """Writes the elements of one field, each as a document of its own."""
        fragments = []
        items = value if isinstance(value, list) else [value]
        for item in items:
            out: list[str] = []
            self._write_element(out, key, item, names, separator="", place=place, depth=self._options.depth)
            if out:
                out[0] = f"{out[0]}{names.root_declarations(out[0])}"
                fragments.append("".join(out))
        return fragments

    def format_value(self, value: Any, place: str) -> str:
        """Returns the text of a single value. Raises EncodeError for a value without a form in XML."""
        if isinstance(value, str):
            return value
        if isinstance(value, (int, float, Decimal, date, timedelta)):
            return scalar_text(value, place)
        raise EncodeError(f"XML has no form for {type(value).__name__}", place=place)

    def split_root(self, tree: Any) -> tuple[str, Any]:
        """Returns the name and the content of the root.

        Raises EncodeError when the tree does not have exactly one root.
        """
        root = self._options.root
        keys = list(tree) if isinstance(tree, Mapping) else []
        if root is not None and keys != [root]:
            if isinstance(tree, (list, tuple)):
                message = f'a list has no names for its items. Put it under one: {{"{root}": {{"item": [...]}}}}'
                raise EncodeError(message, code="M223", place="body")
            return root, tree
        if not keys:
            message = 'a document has one root, but the body has no field to be that root. Write root = "NAME"'
            raise EncodeError(message, code="M223", place="body")
        if len(keys) > 1 or isinstance(tree[keys[0]], (list, tuple)) or str(keys[0]).startswith(("@", "#")):
            names = ", ".join(f'"{key}"' for key in keys[:8])
            message = (
                f'a document has one root, but this one would have {names}. Write root = "NAME" to put them under one'
            )
            if len(keys) == 1:
                message = f'a document has one root, but "{keys[0]}" is a list or no element. Write root = "NAME"'
            raise EncodeError(message, code="M223", place="body")
        return keys[0], tree[keys[0]]

    def _write_element(
        self,
        out: list[str],
        key: str,
        value: Any,
        names: NewNames | KeptNames,
        separator: str,
        place: str,
        depth: int,
    ) -> None:
        """Writes one element for an object, a single value or null."""
        if value is None and self._options.nulls == "omit":
            return
        if not isinstance(value, str) and isinstance(value, Mapping):
            tree = dict(value.items())
            layout = self._layouts[tuple(tree)]
            self._write_object(out, key, tree, layout, names, separator, place, depth)
            return
        name, declarations, inner_names = names.element(key, place)
        out.append(f"<{name}{declarations}")
        if isinstance(value, str):
            self._write_text_and_end(out, name, escape(value, place))
        elif value is None:
            self._write_null(out, name, inner_names, place)
        elif isinstance(value, (list, tuple)):
            raise EncodeError("a list of lists has no names in XML", place=place)
        else:
            self._write_text_and_end(out, name, escape(self.format_value(value, place), place))

    def _write_text_and_end(self, out: list[str], name: str, text: str) -> None:
        """Closes the open start tag, and writes the escaped text and the end of the element."""
        out.append(f">{text}</{name}>" if text or self._has_long_form else "/>")

    def _write_null(self, out: list[str], name: str, inner_names: NewNames | KeptNames, place: str) -> None:
        """Writes null in the form of the option `nulls`. It has no default, because each form has another meaning."""
        if self._options.nulls is None:
            message = 'null has no form of its own in XML. Write nulls = "nil", "omit" or "empty"'
            raise EncodeError(message, code="M294", place=place)
        if self._options.nulls == "nil":
            prefix, declarations = inner_names.declare_prefix("xsi", XSI)
            out.append(f'{declarations} {prefix}:nil="true"')
        self._write_text_and_end(out, name, "")

    def _write_object(
        self,
        out: list[str],
        name: str,
        tree: Mapping[str, Any],
        layout: Layout,
        names: NewNames | KeptNames,
        separator: str,
        place: str,
        depth: int,
    ) -> None:
        """Writes the element for an object: its attributes, then its text and its children."""
        if name in names.ready_keys and not layout.may_declare:
            out.append(f"<{name}")
        else:
            declared, tree = split_declarations(tree, place)
            layout = self._layouts[tuple(tree)]
            name, declarations, names = names.element(name, place, declared)
            out.append(f"<{name}{declarations}")
        if depth <= 0:
            raise EncodeError("nested deeper than the option depth allows", code="M214", place=place[:80])
        for key, attribute in layout.attributes:
            text = plain_text(tree[key])
            if text and attribute in names.ready_keys:
                out.append(f' {attribute}="{text}"')
            else:
                self._write_attribute(out, key, tree[key], names, place)
        children = self._children_of(tree, layout.children) if layout.children else None
        if children:
            text = self._text_of(tree, children, place) if layout.has_text else ""
            out.append(f">{text}")
            child_separator = separator + self._indentation if separator and not text else ""
            self._write_children(out, children, names, child_separator, place, depth - 1)
            out.append(f"{separator}</{name}>" if child_separator else f"</{name}>")
            return
        value = tree.get(TEXT_KEY, "")
        if value is None:
            self._write_null(out, name, names, place)
        else:
            self._write_text_and_end(out, name, plain_text(value) or self._text_of(tree, [], place))

    def _children_of(self, tree: Mapping[str, Any], keys: Sequence[str]) -> list[tuple[str, Any]]:
        """Returns the fields with these keys that are not left out."""
        return [(key, tree[key]) for key in keys if tree[key] or not self._is_left_out(tree[key])]

    def _is_left_out(self, value: Any) -> bool:
        """Returns whether a value gives no element: it is an empty list, or null with `nulls = "omit"`."""
        return self._options.nulls == "omit" if value is None else bool(value == [])

    def _text_of(self, tree: Mapping[str, Any], children: list[tuple[str, Any]], place: str) -> str:
        """Returns the escaped text of an object with these children."""
        value = tree.get(TEXT_KEY)
        if children and MIXED_KEY in tree:
            return escape(self._text_before_children(children, value, place), place)
        return "" if value is None else escape(self.format_value(value, f"{place}.{TEXT_KEY}"), place)

    def _text_before_children(self, children: list[tuple[str, Any]], text: Any, place: str) -> str:
        """Returns the part of a mixed text that is written before its elements: the text without the texts of the
        elements.

        Raises EncodeError unless the order may be lost.
        """
        if not self._options.may_lose_order:
            names = ", ".join(f'"{key}"' for key, _ in children[:8])
            message = (
                f"{place} is a text with elements in it ({names}), and a tree does not keep their positions. For the "
                f'text alone take its "{TEXT_KEY}". To keep all, read with mode = "jsonml". To write the elements '
                'behind the text, write lossy = ["mixed"]'
            )
            raise EncodeError(message, code="M222", place=place)
        whole = rest = self.format_value(text, f"{place}.{TEXT_KEY}")
        for part in _texts_in([value for _, value in children]):
            if part not in rest:
                return whole  # a step has changed the text
            rest = rest.replace(part, "", 1)
        return rest

    def _write_children(
        self,
        out: list[str],
        children: Iterable[tuple[str, Any]],
        names: NewNames | KeptNames,
        separator: str,
        place: str,
        depth: int,
        are_items: bool = False,
    ) -> None:
        """Writes the fields of an object, or the items of one field.

        Most of the time of a write is spent here, so the loop itself writes plain objects and plain texts.
        """
        ready_keys = names.ready_keys
        for key, value in children:
            if type(value) is dict:
                layout = self._layouts[tuple(value)]
                if layout.has_only_children and key in ready_keys and depth > 0 and value[layout.children[0]]:
                    out.append(f"{separator}<{key}>")
                    child_separator = separator and separator + self._indentation
                    self._write_children(out, value.items(), names, child_separator, f"{place}.{key}", depth - 1)
                    out.append(f"{separator}</{key}>")
                else:
                    out.append(separator)
                    self._write_object(out, key, value, layout, names, separator, f"{place}.{key}", depth)
                continue
            text = plain_text(value)
            if text and key in ready_keys:
                out.append(f"{separator}<{key}>{text}</{key}>")
            elif isinstance(value, (list, tuple)) and not are_items:
                self._write_items(out, key, value, names, separator, place, depth)
            elif are_items or not self._is_left_out(value):
                out.append(separator)
                self._write_element(out, key, value, names, separator, f"{place}.{key}", depth)

    def _write_items(
        self,
        out: list[str],
        key: str,
        items: Sequence[Any],
        names: NewNames | KeptNames,
        separator: str,
        place: str,
        depth: int,
    ) -> None:
        """Writes an element for each item of a list. A long list of objects is written by columns, which is faster."""
        least_depth = max(self._options.depth - _MAX_COLUMN_LEVELS, 0)
        is_table = len(items) >= MIN_ITEMS and set(map(type, items)) == {dict}
        if is_table and depth > least_depth and isinstance(names, NewNames) and names.allows_columns:
            write_field = partial(self._field_text, names)
            columns = ColumnWriter(
                names=names,
                layouts=self._layouts,
                indentation=self._indentation,
                least_depth=least_depth,
                write_field=write_field,
            )
            out += columns.write(key, items, separator, depth)
        else:
            self._write_children(out, zip(repeat(key), items), names, separator, place, depth, are_items=True)

    def _field_text(self, names: NewNames, key: str, value: Any, separator: str, depth: int) -> str:
        """Returns the XML of one field that the `ColumnWriter` cannot write itself."""
        out: list[str] = []
        self._write_children(out, [(key, value)], names, separator, place="", depth=depth)
        return "".join(out)

    def _write_attribute(
        self, out: list[str], key: Any, value: Any, inner_names: NewNames | KeptNames, place: str
    ) -> None:
        """Checks an attribute, and adds it to the open start tag with any declaration that it needs."""
        if not isinstance(key, str):
            raise EncodeError(f"names must be strings, not {key!r}", code="M224", place=place)
        place = f"{place}.{key}"
        if value is None:
            if self._options.nulls == "omit":
                return
            if self._options.nulls != "empty":
                message = 'an attribute cannot be null. Write nulls = "omit" or "empty"'
                raise EncodeError(message, code="M294", place=place)
            value = ""
        if isinstance(value, (Mapping, list, tuple)):
            raise EncodeError("an attribute holds one value, not a list or an object", code="M227", place=place)
        name, declarations = inner_names.attribute(key[1:], place)
        text = escape(self.format_value(value, place), place, SPECIAL_IN_ATTRIBUTE)
        out.append(f'{declarations} {name}="{text}"')

    def _write_jsonml(self, out: list[str], tree: Any, names: NewNames | KeptNames, place: str, depth: int) -> None:
        """Writes an element that is given as `[name, {attributes}, content...]`."""
        key, attributes, content = split_element(tree, place)
        if depth <= 0:
            raise EncodeError("nested deeper than the option depth allows", code="M214", place=place[:80])
        declared, fields = split_declarations({f"@{name}": value for name, value in attributes.items()}, place)
        name, declarations, inner_names = names.element(key, place, declared)
        out.append(f"<{name}{declarations}")
        for attribute, value in fields.items():
            self._write_attribute(out, attribute, value, inner_names, place)
        if not any(item != "" for item in content):
            self._write_text_and_end(out, name, "")
            return
        out.append(">")
        for index, item in enumerate(content):
            item_place = f"{place}[{index + 2}]"
            if isinstance(item, (list, tuple)):
                self._write_jsonml(out, item, inner_names, item_place, depth - 1)
            else:
                out.append(escape(self.format_value(item, item_place), item_place))
        out.append(f"</{name}>")


def _texts_in(value: Any) -> Iterator[str]:
    """Yields the texts in a branch of a tree that was read from XML, without attributes.

    An empty element is a line break.
    """
    if isinstance(value, Mapping):
        if MIXED_KEY in value:
            value = value.get(TEXT_KEY)
        else:
            value = [item for key, item in value.items() if not key.startswith("@")]
    if isinstance(value, (list, tuple)):
        for item in value:
            yield from _texts_in(item)
    elif isinstance(value, str):
        yield value or "\n"


def encode_text(text: str, encoding: str) -> bytes:
    """Returns the bytes of the text. Characters that the encoding lacks become character references."""
    if not encoding.startswith("utf") and "<![CDATA[" in text:
        text = divide_sections(text, encoding)
    return text.encode(encoding, "xmlcharrefreplace")
