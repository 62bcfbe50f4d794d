"""Keeps the decimal mark of a file with bodies that are stored as JSON, so that decimal() still reads them right."""

from copy import copy

from esb.message.message import Message

Marks = tuple[str, str]
"""The mark by which the texts of a body are read, and the mark of a file from which texts may have been copied."""
NO_MARKS: Marks = ("", "")


def marks_of(message: Message) -> Marks:
    """Returns the decimal mark of a message's codec, and that of the file from which its texts may be copied."""
    return message.mark_of_codec(), message.decimal_mark


def join_marks(group: Marks | None, message: Message) -> Marks:
    """Returns the decimal marks of an aggregation group after this message has joined it. `group` is None for a new
    group.

    A step may have converted the texts of a changed body, and files may have different marks. Then a text such as 1.234
    is unclear.
    """
    own, copied = marks_of(message)
    marks = ("", own or copied) if message.changed and own != "." else (own, copied)
    if group is None or group == marks:
        return marks
    return ("", "?") if {",", "?"}.intersection((*group, *marks)) else NO_MARKS


def with_marks(message: Message, marks: Marks) -> Message:
    """Gives a message that was read from stored JSON the decimal marks that its body had before."""
    if marks == NO_MARKS:
        return message
    own, copied = marks
    codec = copy(message.codec)
    if own:
        codec.decimal_mark = own
    return message.with_(codec=codec, decimal_mark=copied)
