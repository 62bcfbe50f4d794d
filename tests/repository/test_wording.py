"""The manual, and the texts, comments and names of the source, are plain technical English."""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Iterator

import pytest
from support.paths import ROOT
from support.source_trees import parse_source

NO_SUBJECT = re.compile(r"(?:^|\.\s+)(?:What|Whatever|Who|Whoever|Whom|Whose|That of|Those)\b")
"""A sentence that begins with a pronoun in the place of its noun."""
COMMENT = re.compile(r"(?:^|  )# (.*)", re.MULTILINE)

PRIVATE_WORDS = {
    "look", "looks", "looked", "tell", "tells", "told", "untold", "say", "says", "said", "hear", "hears", "heard",
    "unheard", "heed", "heeds", "mind", "minds", "kept", "house", "people", "crew", "whereabouts", "table", "tables",
}  # fmt: skip
USUAL_NAMES = {"tell", "look_up", "look_up_local"}
"""Names with these words in their usual sense. `tell` is the method of a file."""
ROWS_AND_COLUMNS = {
    "print_table", "table_options", "cursor_table", "DecisionTable", "_find_unused_tables", "TableConflict",
    "TABLES_ENDPOINTS", "TABLE_CHANGE", "_TABLE_ROW", "_has_table", "check_table_rights", "keep_tables",
    "read_stored_tables", "stored_tables", "find_table_uses", "body_table",
}  # fmt: skip
"""Names of real tables that are used in many files."""
FILES_WITH_TABLES = (
    "esb/features/tables/",
    "esb/features/new_map/",
    "esb/features/workbench/",
    "esb/config/sections/table_uses.py",
    "esb/config/sections/windows.py",
    "esb/config/policies/opening_hours.py",
    "esb/config/stored_tables.py",
    "esb/features/page/top_view.py",
    "esb/config/lint/table_columns.py",
    "esb/config/sections/case_file.py",
    "esb/config/sections/csv_file.py",
    "esb/config/tables/",
    "esb/config/tools/reference.py",
    "esb/plugin/on_demand.py",
    "esb/engine/store/encryption/",
    "esb/admin/access/pasted_rights.py",
    "esb/admin/messages/playground.py",
    "esb/dry_run/changed_fields.py",
    "esb/features/replay/changed_pages.py",
    "esb/features/erasure/store/full_search.py",
    "esb/features/erasure/store/mentions.py",
    "esb/features/encryption/conversion.py",
    "esb/admin/store/message_search.py",
    "esb/engine/store/sqlite/",
    "plugins/__init__.py",
    "plugins/adapters/sql/",
    "plugins/formats/xlsx/",
    "plugins/steps/decide.py",
)
"""Files in which "table" means rows and columns."""
FIXED_NAMES = {
    # Aliases of public names
    "esb/__init__.py": {"Told"},
    "esb/message/message.py": {"Told"},
    "esb/plugin/context.py": {"whereabouts"},
    "esb/plugin/steps.py": {"told"},
    # The older key of [bus] canary
    "esb/config/model.py": {"table"},
    "esb/config/sections/settings.py": {"table"},
    "esb/features/canary/control.py": {"table"},
    # Keys in the JSON of the admin API
    "esb/features/alerts/endpoints.py": {"said"},
    "esb/features/canary/endpoints.py": {"table", "tables"},
    "esb/admin/changes/config_versions.py": {"table"},
    "esb/admin/changes/config_view.py": {"table"},
    "esb/admin/changes/impact_view.py": {"looked", "said"},
    "esb/admin/held/dead_letter_details.py": {"table"},
    "esb/features/replay/handlers.py": {"not_kept"},
    "esb/admin/messages/message_view.py": {"table"},
    "esb/admin/messages/step_view.py": {"table"},
    "esb/features/cluster/status.py": {"table"},
    "esb/admin/monitoring/status.py": {"table"},
    "esb/features/cluster/endpoints.py": {"heard", "table", "unheard"},
    "esb/admin/operation/targets.py": {"said"},
    "esb/features/page/configuration.py": {"table"},
    "esb/features/replay/requests.py": {"table"},
    "esb/admin/request_types.py": {"table"},
    # Keys in the JSON of commands
    "esb/cli/send.py": {"said"},
    "esb/features/replay/commands.py": {"not_kept"},
    # Names of tomlkit
    "esb/testing/config_tests/generated_faults.py": {"InlineTable", "Table", "inline_table", "table"},
}
"""Names that cannot change, because programs or libraries depend on them."""


def find_riddles(source: str, tree: ast.AST, *, has_tables: bool = False) -> Iterator[tuple[str, str]]:
    """Yields ("sentence", text) for prose without a subject, and ("name", name) for a name with a private word."""
    texts, names = COMMENT.findall(source), set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            texts.append(str(node.value.value).strip())
        elif not isinstance(node, ast.Constant):
            names.update(map(vars(node).get, ("name", "id", "attr", "arg")))
    yield from (("sentence", text) for text in texts if NO_SUBJECT.search(text))
    private = PRIVATE_WORDS - {"table", "tables"} if has_tables else PRIVATE_WORDS
    for name in names - USUAL_NAMES - ROWS_AND_COLUMNS:
        if isinstance(name, str) and private & set(map(str.lower, re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", name))):
            yield "name", name


@pytest.fixture(scope="module")
def found() -> dict[str, dict[str, set[str]]]:
    """The findings by kind and file."""
    result: dict[str, dict[str, set[str]]] = defaultdict(lambda: defaultdict(set))
    for path, tree in parse_source().items():
        file = path.relative_to(ROOT).as_posix()
        for kind, text in find_riddles(path.read_text("utf-8"), tree, has_tables=file.startswith(FILES_WITH_TABLES)):
            result[kind][file].add(text)
    return result


@pytest.mark.slow
def test_no_sentence_begins_with_what_who_those_or_that_of(found: dict[str, dict[str, set[str]]]) -> None:
    assert dict(found["sentence"]) == {}


def test_only_the_fixed_names_have_a_private_word(found: dict[str, dict[str, set[str]]]) -> None:
    unlisted = {file: names - FIXED_NAMES.get(file, set()) for file, names in found["name"].items()}
    assert {file: names for file, names in unlisted.items() if names} == {}


@pytest.mark.parametrize(
    ("source", "riddles"),
    [
        ('"""What a step makes."""', ["sentence"]),
        ('size = 1\n"""Bytes.\n\nThose of the body."""', ["sentence"]),
        ("size = 1  # That of the body", ["sentence"]),
        ("def has_heard(): ...", ["name"]),
        ("class ToldMark: ...", ["name"]),
        ("MAX_KEPT = 1", ["name"]),
        ("load(table=config)", ["name"]),
        ('"""Whether it is whole, and what it lacks."""\nlookup = file.tell()\nprintable = {"said": 1}', []),
    ],
)
def test_riddles_are_recognised(source: str, riddles: list[str]) -> None:
    assert [kind for kind, _ in find_riddles(source, ast.parse(source))] == riddles


UNIDIOMATIC = re.compile(
    r"\b(?:(?:stands?|stood)\s+in\b(?!\s+for\b)|(?:an|the)\s+own\b|folder\s+away(?=[:`\"])|rules?\s+of\s+the\s+house"
    r"|(?:change|draft|file|it)\s+(?:counts|does\s+not\s+count)"
    r"\s+(?:yet|from\s+then|at\s+once|as\s+soon\s+as|only\s+after))",
    re.IGNORECASE,
)
"""Write "is in", "its own", "folder missing", "house rules" and "takes effect"."""


@pytest.mark.slow
def test_no_text_has_an_unidiomatic_phrase() -> None:
    """SQL files are left out: a store keeps the comments of its schema."""
    files = [*ROOT.glob("*.md"), ROOT / "benchmarks" / "README.md"]
    for folder in ("docs", "esb", "plugins", "examples"):
        files += [path for path in (ROOT / folder).rglob("*") if path.suffix in (".md", ".py", ".toml", ".html", ".js")]
    found = {str(path.relative_to(ROOT)): UNIDIOMATIC.findall(path.read_text("utf-8")) for path in files}
    assert {file: phrases for file, phrases in found.items() if phrases} == {}


@pytest.mark.parametrize(
    ("text", "is_found"),
    [
        ("It stands\nin the file.", True),
        ("A repeat of an own message", True),
        ("down: `folder away`", True),
        ("the rules of the house", True),
        ("It does not count yet.", True),
        ("A mock stands in for the owner. Move the folder away. It counts from 1.", False),
    ],
)
def test_unidiomatic_phrases_are_recognised(text: str, is_found: bool) -> None:
    assert bool(UNIDIOMATIC.search(text)) == is_found
