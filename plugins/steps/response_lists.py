"""Reads a response with the lists that the option `arrays` of its step names."""

from collections.abc import Callable, Sequence
from typing import Any

from esb import Answer, Arrays, ContentType


def response_tree(answer: Answer, codec: Callable[[str], Any], paths: Sequence[str] | None) -> Any:
    """Parses a response, and makes a list of each field that `paths` name."""
    is_xml = ContentType.parse(answer.media_type).format == "xml"
    return Arrays.of(paths or (), is_xml=is_xml).apply(answer.tree(codec))
