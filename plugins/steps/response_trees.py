"""Reads the responses that a step gets, with the types and lists of a WSDL, and those of its option `arrays`."""

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any

from esb_plugins.steps.read import convert_value

from esb import Answer, Arrays, ContentType, Context, Message, TreePath, TreeTypes

ReadResponse = Callable[[str, Answer], Any]
"""Gets the name of a target and its answer, and returns the body."""


class ResponseTrees:
    """Parses the responses of the targets of one step. With `arrays` only these paths become lists."""

    def __init__(self, context: Context, arrays: Sequence[str] | None = None) -> None:
        self._codec = cache(context.codec)
        self._arrays = arrays or ()
        self._types = {
            name: TreeTypes.of_read(
                "xml",
                partial(convert_value, ""),
                {},
                schema,
                has_numbers=False,
                arrays="shape" if arrays is None else (),
                single_fields=context.single_fields,
                text_fields=context.text_fields,
            )
            for name, schema in context.schemas.items()
        }

    def read(self, target: str, answer: Answer) -> Any:
        """Returns the body of a target's response. Raises DecodeError."""
        tree = answer.tree(self._codec)
        if target in self._types and type(tree) is dict:
            tree = self._types[target].apply(tree)
        return Arrays.of(self._arrays, is_xml=ContentType.parse(answer.media_type).format == "xml").apply(tree)

    def put(self, message: Message, into: TreePath, step: str, build: Callable[[ReadResponse], Any]) -> Message:
        """Returns the message with the value that `build` makes of responses. In a body of XML their values keep their
        spelling. Raises MessageError.
        """
        result = message.with_fields([(into, build(self.read))], step)
        if not (self._types and message.tree_rules.xml and into.root == "body"):
            return result
        as_sent = build(lambda target, answer: answer.tree(self._codec))
        return result.with_spellings_of(message.with_fields([(into, as_sent)], step))
