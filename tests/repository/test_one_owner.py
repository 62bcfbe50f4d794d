"""Jobs that have one owner in the source: the states of the outbox, the numbers of requests, and the layout."""

import re

from support.source_rules import Source, apply_rule, list_sources

STORE = "esb/engine/store/"
MAX_FORMAT_SKIPS = 40


def find_matches(source: Source, pattern: str) -> list[str]:
    return re.findall(pattern, source.text, re.DOTALL)


def files_with(pattern: str, *, outside: str | tuple[str, ...] = ()) -> list[str]:
    return [name for name in apply_rule(find_matches, list_sources(), pattern) if not name.startswith(outside)]


def test_only_the_store_the_cluster_and_erasure_set_a_state() -> None:
    update = r"UPDATE\s+(?:OR \w+\s+)?(?:message|delivery)\s+SET\b(?:(?!\bWHERE\b).){0,400}?\bstate\s*="
    assert files_with(update, outside=STORE) == [
        "esb/features/cluster/store/broker_sent.py",
        "esb/features/erasure/store/erasure.py",
    ]


def test_only_the_store_and_erasure_keep_the_accounting() -> None:
    assert files_with(r"\bentries\.(?:change_state|add_\w+)\(", outside=STORE) == [
        "esb/features/erasure/store/erasure.py"
    ]


def test_one_file_computes_with_the_number_of_a_request() -> None:
    comparison = r"\bnr\s*(?:>=|<)\s*(?:1000|\{?\w*REQUEST\w*)"
    assert files_with(comparison, outside=f"{STORE}sqlite/") == [f"{STORE}outbox/facts.py"]


def test_only_the_watchdog_searches_the_stack() -> None:
    walk = r"\b(?:_getframe|_current_frames|currentframe|f_back|walk_stack|extract_stack|inspect\.stack)\b"
    assert files_with(walk) == ["esb/plugin/watchdog.py"]


def test_the_formatter_lays_out_all_but_a_few_tables() -> None:
    assert sum(map(len, apply_rule(find_matches, list_sources(), "# fmt: skip").values())) <= MAX_FORMAT_SKIPS
