"""The business keys and looked-up values that an endpoint shows to people without the right to see payloads. Pure."""

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

MAX_EXAMPLES: Final = 5
"""Messages of one list that are named to a person who may see neither them nor their payloads."""


def limit_examples(response: Any, fields: Collection[str]) -> Any:
    """Returns a copy of a response in which each list under one of these fields, at any depth, has at most
    `MAX_EXAMPLES` entries.
    """
    if isinstance(response, list):
        return [limit_examples(item, fields) for item in response]
    if not isinstance(response, Mapping):
        return response
    return {
        name: item[:MAX_EXAMPLES] if name in fields and isinstance(item, list) else limit_examples(item, fields)
        for name, item in response.items()
    }


def list_example_ids(response: Any, fields: Collection[str]) -> Iterator[str]:
    """The ids of the messages in the lists under these fields, at any depth."""
    if isinstance(response, list):
        for item in response:
            yield from list_example_ids(item, fields)
    if not isinstance(response, Mapping):
        return
    for name, item in response.items():
        if name in fields and isinstance(item, list):
            yield from (example["id"] for example in item)
        else:
            yield from list_example_ids(item, fields)
