"""Topic names and subscription patterns: words separated by dots, as in AMQP topic exchanges."""

import re
from typing import Final

TOPIC_PREFIX: Final = "topic:"
"""Marks a topic in a `to`, and in stored rows that name topics beside routes."""
TOPIC_NAME: Final = re.compile(r"[a-z0-9_-]+(\.[a-z0-9_-]+)*")
_PATTERN: Final = re.compile(r"([a-z0-9_-]+|\*|#)(\.([a-z0-9_-]+|\*|#))*")
MAX_NAME_LENGTH: Final = 120
"""Characters of a name or pattern: RabbitMQ allows 255 together with the prefix that esb adds."""


def is_topic_name(text: str) -> bool:
    """Whether events can be published under this name."""
    return len(text) <= MAX_NAME_LENGTH and TOPIC_NAME.fullmatch(text) is not None


def is_topic_pattern(text: str) -> bool:
    """Whether this can be subscribed to: a name in which `*` stands for one word and `#` for any number of words."""
    return len(text) <= MAX_NAME_LENGTH and _PATTERN.fullmatch(text) is not None


def topic_matches(pattern: str, name: str) -> bool:
    """Whether a subscription to the pattern receives the events of this topic."""
    if "*" not in pattern and "#" not in pattern:
        return pattern == name
    return _words_match(pattern.split("."), name.split("."))


def _words_match(pattern: list[str], words: list[str]) -> bool:
    # matched[n]: whether the pattern so far matches the first n words.
    matched = [True] + [False] * len(words)
    for part in pattern:
        if part == "#":
            first = matched.index(True) if True in matched else len(matched)
            matched = [n >= first for n in range(len(matched))]
        else:
            matched = [False] + [matched[n] and part in ("*", word) for n, word in enumerate(words)]
    return matched[-1]
