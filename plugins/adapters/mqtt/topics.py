"""The rules of MQTT for texts, topics and topic filters. A broker closes the connection of a client that breaks one."""

import re
from functools import lru_cache
from typing import Final

MAX_TEXT_BYTES: Final = 65_535
SHARE: Final = "$share/"

_NONCHARACTERS: Final = "".join(chr(plane << 16 | last) for plane in range(17) for last in (0xFFFE, 0xFFFF))
_FORBIDDEN: Final = re.compile(f"[\0-\x1f\x7f-\x9f\ud800-\udfff\ufdd0-\ufdef{_NONCHARACTERS}]")


def text_fault(text: str) -> str:
    """The reason why MQTT cannot carry a text; "" when it can."""
    if found := _FORBIDDEN.search(text):
        return f"has the character U+{ord(found[0]):04X}"
    return f"has more than {MAX_TEXT_BYTES} bytes" if len(text.encode()) > MAX_TEXT_BYTES else ""


def topic_fault(topic: str) -> str:
    """Returns why nothing can be published to a topic, or "" if it is valid."""
    if "+" in topic or "#" in topic:
        return "has a wildcard"
    return text_fault(topic) if topic else "is empty"


def filter_fault(topic_filter: str) -> str:
    """The reason why a topic filter is invalid; "" when it is valid."""
    if topic_filter.startswith(SHARE):
        group, _, topic_filter = topic_filter.removeprefix(SHARE).partition("/")
        if topic_fault(group) or not topic_filter:
            return "is not of the form $share/GROUP/FILTER"
    levels = topic_filter.split("/")
    if any(len(level) > 1 and ("+" in level or "#" in level) for level in levels):
        return "has a wildcard that is not a whole level"
    if "#" in levels[:-1]:
        return "has # before its last level"
    return text_fault(topic_filter) if topic_filter else "is empty"


def matches(topic_filter: str, topic: str) -> bool:
    return _pattern(topic_filter).fullmatch(topic) is not None


@lru_cache(1024)
def _pattern(topic_filter: str) -> re.Pattern[str]:
    if topic_filter.startswith(SHARE):
        topic_filter = topic_filter.split("/", 2)[2]
    levels = [{"+": "[^/]*", "#": ".*"}.get(level) or re.escape(level) for level in topic_filter.split("/")]
    pattern = "/".join(levels[:-1]) + "(/.*)?" if topic_filter.endswith("/#") else "/".join(levels)
    return re.compile((r"(?!\$)" if topic_filter[0] in "+#" else "") + pattern, re.DOTALL)
