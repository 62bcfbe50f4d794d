"""Reads a response with the lists that the option `arrays` of its step names."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from esb import Answer, Arrays, ContentType, Message, TreePath, note_guess


def response_tree(
    answer: Answer, codec: Callable[[str], Any], paths: Sequence[str] | None, message: Message, into: TreePath | None
) -> Any:
    """Parses a response, and makes a list of each field that `paths` name.

    Makes a notice when another element of XML repeats, and goes into a body of another format. Empty `paths` say that
    the form does not matter.
    """
    tree = answer.tree(codec)
    is_xml = ContentType.parse(answer.media_type).format == "xml"
    arrays = Arrays.of(paths or (), is_xml=is_xml)
    is_copied = is_xml and message.format != "xml" and into is not None and into.root == "body"
    lists = _lists_in(tree, ()) if is_copied and (paths is None or paths) else ()
    if path := next((".".join(keys) for keys in lists if not arrays.has(keys)), ""):
        remedy = f'name "{path:.120}" in arrays of this step, or write arrays = [] to keep the result'
        note_guess("an element of the response is a list only when it repeats", remedy, is_information=True)
    return arrays.apply(tree)


def _lists_in(tree: Any, keys: tuple[str, ...]) -> Iterator[tuple[str, ...]]:
    if type(tree) is list:
        yield keys
        yield from (found for item in tree for found in _lists_in(item, keys))
    elif type(tree) is dict:
        yield from (found for name, item in tree.items() for found in _lists_in(item, (*keys, name)))
