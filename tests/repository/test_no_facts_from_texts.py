"""No fact is read from a sentence: nothing searches a reason, an error text or a text of the journal.

A decision reads a cause (`esb/message/causes.py`), a code or a field. The exceptions are listed here by function.
"""

import ast
import re
from collections.abc import Iterable, Iterator
from pathlib import PurePath

import pytest
from support.source_rules import Source, apply_rule, list_sources

NAMES = r"(?:\w+_)?(?:reason|why|note|error|exc|problem|title|object|what|do)"
TEXT = re.compile(
    rf"""(?:str\(|describe\()?(?:(?:.*[.'])?{NAMES}|(?:error|problem)\.message|.*\['message)['\])]*"""
    r"(?: or '')?(?:\.(?:lower|casefold|strip)\(\)|\[:\w+\])*"
)
"""An expression whose value is such a text, by its name."""
METHODS = ("startswith", "endswith", "partition", "rpartition", "split", "rsplit", "find", "index")
PATTERN_CALLS = ("match", "fullmatch", "search", "findall", "finditer")
COLUMN = r"(?:\{opened\(\W+)?(?:\w\.)?\b(?:reason|error|note|why|object)\b(?:\W+\)\})?"
IN_SQL = re.compile(rf"{COLUMN} (?:NOT )?(?:LIKE|GLOB)|(?:instr|substr)\((?:lower\()?{COLUMN}")
IN_TEMPLATE = re.compile(rf"""\b{NAMES}\.(?:{"|".join(METHODS)})\(|["'] (?:not )?in [\w.]*\b{NAMES}\b(?!\.)""")

EXCEPTIONS = {
    "a person searches for these words": """_build_filter _ACTIONS _MESSAGE_REASON _DELIVERY_REASON _WITH_ONCE_KEY
        _describe""",
    "a library or a server gives only a text": """SaxonTransform._describe PermanentLocks.acquire _advise
        DriverErrors.__aexit__ FtpSession.size _login_error ClientConnection.connection_lost ServerConnection.handle_error
        Mailbox._open Mailbox._log_in DirectorySession.bind _find_argument_hint _blame_headers
        CsvReader._mend""",
    "a part of the text goes into another text": """read_window _parse_quantity SectionReader.quantity
        _check_time_limits check_match _describe _findings _name_error resolve shorten find_suggested_place""",
    "the same words are not shown twice": """_is_repeated _halt_line list_other_titles _is_cause_of _join_rows
        supersede_failures read_failed_calls with_place
        UnstoredRequest._supersede_failure _ListWriter._read_bodies _print_dead_letter HoldHints.describe""",
    "adapters report their health as text, and one outage is shown once": "_is_unreachable _root_cause",
    "a title quotes only what its redacted reason shows": "make_title find_example _describe_doubt",
    "the words of a target are found for lists and notifications": "has_words common_words",
    "the value is `KIND NAME` or `KIND: TEXT`, and the bus writes the kind": """_MENDED erase_from_journal
        audit.html merge_findings format_syslog failed_reply_for count_repairs describe_reason _describe_row""",
    "the text is in a file beside the user's files, whose format is fixed": "EarlyFiles.refresh _find_reason",
    "the editor opens at the row and the cell that the error names": "find_bad_row _find_column _find_position _find_item",
    "a check of plugins, or their documentation": "_check_example _names_with_reason",
    "the text is a heading of the manual": "_find_names",
    "no words are read": """_of_problems _parse_reply_text is_simple_delivered decoding_error _source_box
        _is_in_main_table with_source_notices _with_command _describe_fault""",
}


def is_text(node: ast.expr) -> bool:
    return not isinstance(node, ast.Tuple) and TEXT.fullmatch(ast.unparse(node)) is not None


def reads_text(node: ast.AST) -> bool:
    match node:
        case ast.Call(ast.Attribute(_, "split" | "partition"), [] | [ast.Constant("\n")]):
            return False
        case ast.Call(ast.Attribute(value, method), arguments):
            return is_text(value) if method in METHODS else method in PATTERN_CALLS and any(map(is_text, arguments))
        case ast.Compare(_, [ast.In() | ast.NotIn()], [value]):
            return is_text(value)
        case ast.Compare(value, [ast.Eq() | ast.NotEq()], [ast.Constant(str(words))]):
            return " " in words and is_text(value)
        case ast.JoinedStr() | ast.Constant(str()):
            text = ast.unparse(node) if isinstance(node, ast.JoinedStr) else str(node.value)
            return any(word in text for word in ("LIKE", "GLOB", "str(")) and IN_SQL.search(text) is not None
    return False


def find_readers(statements: list[ast.stmt], prefix: str = "") -> Iterator[str]:
    """The functions, methods and constants that search such a text."""
    for item in statements:
        if isinstance(item, ast.ClassDef):
            yield from find_readers(item.body, f"{item.name}.")
        elif any(map(reads_text, ast.walk(item))):
            is_function = isinstance(item, ast.FunctionDef | ast.AsyncFunctionDef)
            yield prefix + (item.name if is_function else re.split(r"\W", ast.unparse(item))[0])


def find_searches(source: Source) -> Iterable[str]:
    """The readers of a module, or the name of a template or SQL file that is one."""
    name = PurePath(source.name)
    if name.suffix == ".py":
        return find_readers(source.tree.body)
    return [name.name] if (IN_SQL if name.suffix == ".sql" else IN_TEMPLATE).search(source.text) else []


def test_only_the_listed_places_search_such_a_text() -> None:
    sources = [source for pattern in ("*.py", "*.html", "*.sql") for source in list_sources(pattern=pattern)]
    found = [(name, file) for file, names in apply_rule(find_searches, sources).items() for name in names]
    allowed = " ".join(EXCEPTIONS.values()).split()
    assert [f"{file}: {name}" for name, file in found if name not in allowed] == []
    assert sorted(name for name, _ in found) == sorted(allowed)


@pytest.mark.parametrize(
    "code",
    [
        'letter.reason.startswith("poison")',
        're.search("^discarded|duplicate", message["reason"])',
        '"duplicate" in row.reason.lower()',
        'reason == "no case is true"',
        'what.partition(", was ")',
        'str(answer.get("title")).startswith(UNKNOWN)',
        """f"AND {opened('m.reason')} NOT GLOB 'duplicate*'" """,
        '"ON d.hash = substr(a.object, 6)"',
    ],
)
def test_a_read_of_a_text_is_found(code: str) -> None:
    assert list(find_readers(ast.parse(f"fact = {code}").body)) == ["fact"]


def test_a_statement_that_replaces_a_reason_replaces_its_cause() -> None:
    keeps_cause = ("reason = ? ", "error = ?1, fingerprint = iif(fingerprint IS NULL, NULL, ?2) ")  # a note; an erasure
    pattern = re.compile(r'UPDATE (?:message|delivery) SET (.*?)(?:WHERE|""")', re.DOTALL)
    cells = [found for source in list_sources() for found in pattern.findall(source.text)]
    with_reason = [item for item in cells if re.search(r"\b(reason|error) = ", item)]
    assert len(with_reason) > 10
    assert [item for item in with_reason if "cause = " not in item and item not in keeps_cause] == []
