"""An operator needs no shell: each POST endpoint has a page, and what the page shows names no command."""

import ast
import re
from collections.abc import Iterator
from importlib import import_module
from operator import attrgetter
from pathlib import Path

import pytest
from support.paths import ROOT

from esb import remedies
from esb.admin.api.problem_responses import error_response
from esb.admin.endpoints import list_endpoints
from esb.admin.messages.waiting_reasons import _HALTS, Halt, halt_json
from esb.admin.request_parsing import BadRequest
from esb.cli import GROUPS
from esb.features.page.page_part import list_pages, list_parts

WITHOUT_PAGE = {
    "it works with the files or the process of the machine": "/backup /drain /reload",
    "it is a step of another action, or between workers and nodes": """/replan /sources/release /drafts/write
        /drafts/close /tables/uses /tables/exchange /subject/keys /subject/search""",
    "the data of a person is handled in a terminal, with its files": """/subject/find /subject/export /subject/erase
        /subject/hold /subject/release""",
    "it serves tests and comparisons, and no work waits for it": "/inject /try /compared/forget",
    "an admin applies on the page of each node": "/nodes/change",
}
COMMANDS = {name for group in GROUPS.values() for name in group}
COMMAND = re.compile(rf"\besb (?:{'|'.join(COMMANDS)})\b")
SHOWN_COMMANDS = {
    "sign_in.html": "nobody can press a button before signing in",
    "no_session.html": "the same",
}


def list_page_uses() -> Iterator[object]:
    """The texts and the objects that the modules with views name, and the paths that scripts request."""
    for script in (ROOT / "esb" / "features").rglob("*.js"):
        yield from re.findall(r'request\("(/[^"]+)"', script.read_text())
    for file in (ROOT / "esb" / "features").rglob("*.py"):
        text = file.read_text()
        if "page_request: PageRequest" not in text:
            continue
        module = import_module(".".join(file.relative_to(ROOT).with_suffix("").parts))
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.Constant):
                yield node.value
            elif isinstance(node, ast.Name | ast.Attribute):
                try:
                    yield attrgetter(ast.unparse(node))(module)
                except AttributeError:
                    continue


@pytest.mark.slow
def test_each_post_endpoint_has_a_page_or_a_reason() -> None:
    used = [item for item in list_page_uses() if isinstance(item, str) or callable(item)]
    confirmed = {action.endpoint.removeprefix("POST ") for part in list_parts() for action in part.actions}
    without = {
        item.path
        for item in list_endpoints()
        if item.method == "POST" and item.path not in confirmed and item.handler not in used and item.path not in used
    }
    assert without == {path for paths in WITHOUT_PAGE.values() for path in paths.split()}


def test_each_action_of_the_core_has_its_command_its_endpoint_and_its_page() -> None:
    endpoints = {f"{item.method} {item.path}" for item in list_endpoints()}
    pages = [re.sub(r"\{[^}]*\}", "[^/]+", page.path) for page in list_pages() if page.method == "GET"]
    actions = [item for item in vars(remedies).values() if isinstance(item, remedies.RemedyKind)]
    values = dict.fromkeys(("name", "id", "key", "group", "topic", "route", "subject"), "a b")
    for action in actions:
        remedy = action.of(scope="target", **values)
        assert not action.command or action.command.split()[0] in COMMANDS, action
        assert not action.endpoint or action.endpoint in endpoints, action
        path = re.split("[?#]", remedy["page"])[0]
        assert not path or any(re.fullmatch(page, path) for page in pages), action


@pytest.mark.parametrize("kind", _HALTS)
def test_a_halt_has_its_commands_only_as_remedies(kind: str) -> None:
    halt = halt_json("erp", Halt(kind, "a reason", connection="sap"))
    assert halt is not None
    assert halt["advice"] or halt["remedies"]
    assert not COMMAND.search(f"{halt['why']} {halt['advice']}")
    assert all(remedy["command"] in halt["do"] for remedy in halt["remedies"])


def list_sentences(file: Path) -> Iterator[str]:
    """The texts of a module, without its docstrings and without those that are only a command."""
    tree = ast.parse(file.read_text())
    docstrings = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
            yield node.value.removeprefix("esb ")


FOR_TERMINALS = {
    "sign_in.py": "nobody can press a button before signing in",
    "config_plan.py": "`next` of a plan",
    "status_gauges.py": "the help of a metric",
    "next_steps.py": "`next` of a held item, for which the page has forms",
    "node_changes.py": "only a terminal changes all nodes at once",
}


@pytest.mark.slow
def test_no_problem_wait_or_refusal_of_the_api_names_a_command() -> None:
    files = [file for file in (ROOT / "esb" / "admin").rglob("*.py") if file.name not in FOR_TERMINALS]
    assert [(file.name, text) for file in files for text in list_sentences(file) if COMMAND.search(text)] == []


def test_no_sentence_of_a_template_names_a_command() -> None:
    files = [file for file in (ROOT / "esb" / "features").rglob("*.html") if file.name not in SHOWN_COMMANDS]
    texts = {file.name: re.sub(r'"esb [^"]*"|\{#.*?#\}', "", file.read_text(), flags=re.DOTALL) for file in files}
    assert [name for name, text in texts.items() if COMMAND.search(text)] == []


def test_a_refusal_is_sent_whole_with_its_remedies() -> None:
    text = f"{'the host key differs. ' * 30}It is SHA256:abc"
    _, sent = error_response(BadRequest(text).with_remedies(remedies.PLAN.of()))
    assert (sent["title"], sent["detail"], sent["remedies"]) == (text, text, [remedies.PLAN.of()])


def test_a_name_stays_one_word_of_a_command_and_one_part_of_an_address() -> None:
    remedy = remedies.RESUME.of(scope="target", name="a b/../c?")
    assert remedy["command"] == "esb resume target 'a b/../c?'"
    assert remedy["page"] == "/ui/targets/a%20b%2F..%2Fc%3F"


@pytest.mark.slow
def test_no_entry_of_the_status_has_a_command_in_place_of_remedies() -> None:
    texts = {str(file): file.read_text() for file in (ROOT / "esb").rglob("*.py")}
    trees = {name: ast.parse(text) for name, text in texts.items() if '"component": ' in text}
    entries = [
        (name, {key.value for key in node.keys if isinstance(key, ast.Constant)})
        for name, tree in trees.items()
        for node in ast.walk(tree)
        if isinstance(node, ast.Dict)
    ]
    assert [name for name, keys in entries if {"component", "command"} <= keys and "remedies" not in keys] == []
