"""The single value of an XML element that is a map in the tree only because it has attributes.

Elements are recognised by their keys, not by a class: a tree is stored as JSON between the stages of a route.
"""

from typing import Any, Final

from esb.errors import EncodeError, with_hint
from esb.message.guesses import note_guess

TEXT_KEY: Final = "#text"


def element_text(value: Any) -> Any:
    """The `#text` of an XML element with attributes, or with elements within its text. Any other value is unchanged."""
    return operand_text(value) if type(value) is dict and TEXT_KEY in value else value


def _find_attribute(value: Any) -> str:
    """The key of the first attribute of an XML element, or of an element within it; "" if there is none."""
    if type(value) is list:
        return next(filter(None, map(_find_attribute, value)), "")
    if type(value) is not dict:
        return ""
    return next(filter(is_attribute, value), "") or _find_attribute(list(value.values()))


def flat_value(value: Any, place: str) -> Any:
    """The `element_text` for a field of a flat row. Raises EncodeError if that would drop an attribute."""
    text = element_text(value)
    attribute = "" if text is value else _find_attribute(value)
    if attribute:
        name = place.rpartition(".")[2]
        message = f'the attribute "{attribute:.80}" of "{name:.80}" has no column, and would be lost'
        hint = "give it a field of its own in a map, or write attributes = false in the map step to leave it out"
        raise EncodeError(with_hint(message, hint), code="M227", place=place)
    return text


def operand_text(value: Any) -> Any:
    """Like `element_text`, and an element that has only attributes is the empty text.

    For comparisons and functions. Keys and cells do not use it: `<Id value="7"/>` must not be written as nothing.
    """
    if type(value) is not dict or not value:
        return value
    for key in value:
        if key != TEXT_KEY and not (isinstance(key, str) and key and key[0] == "@"):
            return value.get(TEXT_KEY, value) if "#mixed" in value else value
    return value.get(TEXT_KEY, "")


def note_cut_text(element: Any, key: Any) -> None:
    """Notes a doubt if `key` reads the `#text` of an element such as `Do <b>not</b>`, which ends before the child.

    The reader takes children for a part of the text only if more text follows behind one.
    """
    if key != TEXT_KEY or type(element) is not dict or key not in element or operand_text(element) is not element:
        return
    if any(value for name, value in element.items() if name != key and not is_attribute(name)):
        remedy = 'before the read, set a header to xpath("string(//PATH)") for all, or to xpath("//PATH/text()")'
        note_guess("the #text of an element ends before its first child", remedy, is_notice=True)


def note_compared_children(element: Any, text: Any) -> None:
    """Notes a doubt if an element such as `Do <b>not</b>` or `<b>Do</b> <i>not</i>` is compared with a text."""
    if type(element) is dict and isinstance(text, str) and text:
        children = [value for name, value in element.items() if not is_attribute(name)]
        if TEXT_KEY in element or (len(children) > 1 and text == " ".join(map(str, children))):
            remedy = 'before the read, set a header to xpath("string(//PATH)"), and compare that'
            note_guess("an element with children never equals a string", remedy, is_notice=True)


def key_text(value: Any) -> str:
    """The string for a value that orders, groups or identifies messages. Attributes do not count, also in a list."""
    return str(_with_element_texts(value))


def _with_element_texts(value: Any) -> Any:
    return [_with_element_texts(item) for item in value] if isinstance(value, list) else element_text(value)


def is_attribute(key: Any) -> bool:
    """Whether a key of a tree names an attribute."""
    return isinstance(key, str) and key.startswith("@")
