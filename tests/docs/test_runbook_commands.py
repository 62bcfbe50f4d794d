"""Every command within a sentence of the manual runs against a bus in an incident, and ends as it should."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner
from support.command_bus import CommandBus
from support.documents import Terminal, blocks, commands
from support.incident_bus import Incident, open_incident
from support.paths import ROOT

from esb.cli import esb

pytestmark = pytest.mark.slow

DOCS = ROOT / "docs"
TROUBLESHOOTING = DOCS / "tasks" / "troubleshooting.md"
PAGES = [ROOT / "README.md", *sorted(path for path in DOCS.rglob("*.md") if path != TROUBLESHOOTING)]
ENDS = {
    "esb status --fail-if-any": 1,
    "esb alerts test CHANNEL": 2,
    "esb alerts test ops": 2,
    'esb acks close --target shop --reason "confirmed by phone"': 1,
    "esb doctor": 1,
    "esb doctor --json": 1,
    "esb probe TARGET": 1,
    "esb restore nightly/esb-2027-03-01T020000Z": 3,
    "esb sources reset orders --set since=2026-03-01": 2,
    "esb sources reset orders --set id=1000": 2,
    "esb sources reset orders --offset earliest": 2,
    "esb sources reset orders --offset latest": 2,
    'esb sources reset orders --time "2026-03-01 02:10"': 2,
    "esb sources reset orders --partition orders-3 --offset 1200": 2,
    "esb sources reset ROUTE --set COLUMN=VALUE": 2,
    "esb sources reset ROUTE --set start=VALUE": 2,
    "esb sources run ROUTE": 2,
    "esb sources run stock": 2,
    **{f"esb sources reset orders --set start={at}": 2 for at in ("2026-03-01T02:10:07Z", 1200, "earliest", "latest")},
    "esb restore SRC": 3,
    "esb held list --fail-if-any": 1,
    "esb test --coverage --fail-under 80": 1,
    "esb convert --from csv --to json rows.csv": 1,
    "esb eval 'body.PID.5.1' --input message.hl7 --format hl7": 2,
    "esb convert --from hl7 --from-opt groups=true --to json FILE": 1,
    "esb reclaim TARGET": 2,
    "esb reclaim erp": 2,
    "esb nodes forget mq-3": 2,
    "esb nodes forget NODE": 2,
    'esb apply 3f9c1a7e --why "new partner"': 1,
    "esb apply HASH": 1,
    "esb apply HASH --break-glass REASON": 1,
    "esb approve 3f9c1a7e": 2,
    "esb approve HASH": 2,
    "esb key new approvers ann": 2,
    "esb key new privacy ann": 2,
    "esb user password NAME": 2,
    "esb user password ann": 2,
    'esb held waive ID --rule max_bad --why "agreed by phone"': 1,
    'esb held waive ID --rule body.total --why "agreed by phone"': 1,
    'esb held waive ID --rule body.total --why "agreed with the sender"': 1,
    "esb lookups NAME": 2,
    "esb lookups products": 2,
    "esb topics replay billing --from 2026-03-01T02:10:00+01:00": 2,
    "esb compare erp": 2,
    "esb compare erp --anew": 2,
    "esb new route --openapi shop.yaml --operation createOrder --target erp": 2,
    "esb rollback": 1,
    "esb subject find customer=4711": 2,
    "esb subject keys customer": 2,
    'esb subject export customer=4711 --unmask --why "request of access"': 2,
    'esb subject erase customer=4711 --reason "request 2026-14" --yes': 2,
    'esb subject hold customer=4711 --name case-12 --reason "lawsuit"': 2,
    'esb subject release case-12 --reason "the case is closed"': 1,
    "esb audit verify --save-head head.json": 2,
    "esb audit verify --head head.json": 2,
    "esb canary start": 1,
    "esb canary undo": 1,
    'esb canary undo --why "wrong prices"': 1,
    "esb canary promote": 1,
    "esb rollback HASH": 1,
    "esb rollback --restore auth.partners": 1,
    "esb rollback HASH --restore user.ann": 1,
    "esb plan --move OLD=NEW": 2,
    "esb plan --move old-erp=erp": 2,
    "esb nodes forget NODE --though-it-may-live": 2,
    'esb key new partners "Smith, Jones"': 2,
    "esb render --env prod": 2,
    "esb library list": 2,
    "esb library list 'contracts/*'": 2,
    "esb library diff": 2,
    "esb library diff maps/order.xsl": 2,
    "esb library update": 2,
    "esb library update partner.toml 'contracts/*'": 2,
    "esb new --target": 2,
    "esb apply HASH --probe": 1,
    "esb plan --move": 2,
    "esb messages replay --route ROUTE --target TARGET --config-hash HASH --diff": 1,
    "esb waiting replay erp --through now": 1,
    "esb waiting replay erp --through now --diff": 1,
    "esb held release": 2,
    "esb messages replay ID": 1,
    "esb messages replay --group NAME": 1,
    "esb resume notice NAME": 1,
    "esb resume lookup NAME": 2,
    "esb resume lookup products": 2,
    "esb held waive ID --rule PLACE --why REASON": 1,
    'esb pause connection erp --reason "upgrade"': 2,
    "esb pause connection NAME --reason WHY": 2,
    "esb check --env NAME": 2,
    "esb resume connection erp": 2,
    "esb replays show NAME": 1,
    "esb replays stop NAME": 1,
    "esb test --live --target TARGET=REPLACEMENT": 2,
}
"""What does not end with 0 in such an incident: something is wrong, a target is away, something is dead, the name that a page
shows as wrong, no target and no group of that name, no other plan, no table before and nobody who signs, one test for a
whole table, nothing that breaks the rule of a page, no lookup, notice or connection of that name, no subscription, no target that is compared, no
document of another shop, no other environment and no library, a restore over the store that is there, and a broker where there is none."""
NOT_HERE = {
    "esb run": "the bus runs; every other test of documents begins with it",
    "esb run -f routes.toml": "the same",
    "esb run --broker amqps://...": "needs a broker; tests/features/cluster and `make demo-rabbit` run it",
    "esb run --workers 4": "tests/features/workers/test_workers.py runs it",
    "esb run --last-good": "has a test of its own below",
    "esb page": "this bus has no page; the tutorial types it",
    "esb apply": "depends on the files that other commands have changed; tests/cli/test_first_minute.py types it",
    "esb apply --yes": "the same",
    "esb apply --probe": "the same",
    "esb tail": "ends with Ctrl-C; with --count it is typed",
    "esb mock shop --script '503 Retry-After=5' --script 'down for 1m' --script 200": "the same, on the page of tests",
    "esb consent erp": "waits for a user with a browser; tests/auth/test_token_requests.py types it",
    "esb tables replay TABLE CHANGE --delivered": "needs a changed lookup; tests/features/replay/test_changed.py has one",
    "esb consent crm": "the same",
    "esb new map": "needs a name and samples",
    "esb workbench": "ends with Ctrl-C; the tutorial types it",
    "esb workbench orders": "the same",
    "esb explain orders order.xml --output erp --watch": "the same; docs/tasks/map-an-order.md is typed by its test",
    "esb new map orders --from order.xml --to want.json": "needs these samples; the README is typed by its test",
    "esb new map orders --from a.xml --to a.csv --from b.xml --to b.csv": "the same; tests/features/new_map has pairs",
    "esb new map orders --from order.json --to erp.xsd#SalesOrder": "the same, with schemas",
    "esb contracts diff order@1 order@2": "this table has no such contracts; docs/tasks/contracts.md has, and is typed by its test",
    "esb contracts diff order@1 order@2 --hold backward": "the same",
    "esb schemas http://127.0.0.1:8081 --subject orders-value": "needs a registry; the test of its codec has one",
    "esb schemas URL": "the same",
    "esb plugin check PATH": "needs a plugin; tests/docs/test_page_commands.py types it for the page on plugins",
    "esb plugin check esb-courier/esb_courier": "the same",
    "esb plugin check PATH --server FILE": "needs a plugin and its server; tests/testing/plugin_checks has both",
    "esb plugin check target:courier": "needs that plugin installed; the form is typed for shipped components",
    "esb run --switch-env": "starts a bus; tests/cli/test_other_environment.py types it",
    "esb check --env test": "needs a file for that environment; tests/features/sql_lookups gives a lookup its rows so",
    "esb test --env test": "the same",
    'esb held waive ID --rule has_rows --why "it lists only changes"': "the tests of M289 accept a file without rows",
    "esb held discard --group NAME --why REASON": "needs returned messages; test_returned_messages.py discards them",
    "esb evidence ID FOLDER": "needs a document that went by AS2; test_openas2.py exports one",
    "esb evidence invoice=4711 proof": "the same",
    "esb COMMAND --help": "every command's help is asked for by the test of the reference",
}
"""What is not typed as it stands, and why."""


def names_only(line: str) -> bool:
    """Whether a sentence names a command that nobody types without more words: `esb held show`."""
    context = click.Context(esb)
    command: click.Command | None = esb
    words = line.split()[1:]
    while words and isinstance(command, click.Group):
        command = command.get_command(context, words.pop(0))
    if words or command is None:
        return False
    lone = isinstance(command, click.Group) and not command.invoke_without_command
    return lone or any(item.required for item in command.params)


def inline(page: Path) -> list[str]:
    """Commands within sentences and tables, `new NAME` after `esb plugin list` not among them."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    return [" ".join(found.replace("\\|", "|").split()) for found in re.findall(r"`(esb [a-zA-Z][^`]*)`", text)]


def page_commands() -> list[str]:
    """The commands of all other pages, each once. Those that take all held items come last."""
    found = [line for page in PAGES for line in inline(page)]
    found += [
        item.text
        for block in blocks(DOCS / "reference" / "commands.md")
        if block.kind == "sh"
        for item in commands(block)
    ]
    once = dict.fromkeys(line for line in found if line not in NOT_HERE and not names_only(line))
    return sorted(
        once, key=lambda line: ("drain" in line, _takes(line), "--all" in line or "--target" in line, "check" in line)
    )


def _takes(line: str) -> bool:
    """Whether nothing is held any more when it has been typed."""
    return line.startswith("esb held") and "GROUP" in line


@pytest.fixture(scope="module")
def incident(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Incident]:
    with open_incident(tmp_path_factory.mktemp("incident")) as made:
        yield made


def typed(incident: Incident, line: str) -> str:
    """What a command of a page prints, run in this process; it ends as it should."""
    words = shlex.split(re.sub(r"\s+(>|#) ?.*", "", incident.filled(line)))
    output = CliRunner().invoke(esb, words[1:], prog_name="esb")
    assert output.exception is None or isinstance(output.exception, SystemExit), output.exception
    # Nobody removes the causes in this incident, so a release may find its items held again.
    is_held_again = re.search(r"^\d+ held again$", output.output, re.M)
    end = 1 if is_held_again else ENDS.get(line, 0)
    assert output.exit_code == end, f"{shlex.join(words)} ended with {output.exit_code}\n{output.output}"
    return output.output


def test_the_commands_of_the_troubleshooting_page_run(incident: Incident, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every command of it, in its order."""
    monkeypatch.chdir(incident.folder)
    lines = [line for line in inline(TROUBLESHOOTING) if line not in NOT_HERE]
    assert len(lines) > 15
    output = {}
    for line in lines:
        text = typed(incident, line)
        output.setdefault(line, text)
    assert "! target.bank is paused by the bus: login refused" in output["esb status"]
    assert re.search(r"bad\s+target bank\s.*login", output["esb doctor"])
    assert re.search(r"3\s+crm", output["esb waiting"])
    assert "cannot be reached" in output["esb probe TARGET"]
    assert "resumed target" in output["esb resume target TARGET"]
    assert "paused route orders" in output["esb pause route ROUTE --reason WHY"]
    assert "14" in output["esb held"].split()
    assert "balanced" in output["esb account"].splitlines()
    assert "done" in output["esb trace order=4711"]
    assert "by the configuration that accepted it" in output["esb explain ID"]
    typed(incident, "esb resume route orders")
    assert "not XML" in (incident.folder / "drop" / "bad" / "away.xml.reason.txt").read_text()


@pytest.mark.curl
def test_the_troubleshooting_page_recovers_from_a_broken_configuration(tmp_path: Path) -> None:
    """`esb check` says 2, and `esb run --last-good` runs the last one that ran, loudly."""
    terminal = Terminal(tmp_path)
    try:
        for line in ("esb init shop", "cd shop", "esb run &", "esb send orders sample.xml", "kill %1; wait %1"):
            assert terminal.type(line).code == 0, line
        assert terminal.type("sed -i 's/read =/raed =/' routes.toml; esb check").code == 2
        assert terminal.type("esb run").code == 2
        loud = terminal.type("esb run --last-good & until test -S var/admin.sock; do sleep 0.1; done").text
        for _ in range(200):
            if "next: esb status" in loud:
                break
            loud += terminal.type("sleep 0.1").text
        assert "THE CONFIGURATION ON DISK IS INVALID" in loud
        assert terminal.type("curl -s --fail --unix-socket var/admin.sock http://esb/ready").code == 0
    finally:
        terminal.close()


TABLE_COMMANDS = {line.split()[2]: line for line in page_commands() if re.match(r"esb tables \w+ ", line)}
PLANTS = """esb = 2
[lookup.plants]
csv = "plants.csv"
key = "code"
"""


def test_the_examples_of_the_table_commands_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They need a table, a draft and a change. Nobody approves a draft of their own."""
    file = tmp_path / "bus" / "lookups" / "plants.csv"
    file.parent.mkdir(parents=True)
    file.write_text("code,name,plant\nHH,Hamburg,1000\n")
    monkeypatch.chdir(tmp_path / "bus")
    bus, left, ids = CommandBus(tmp_path / "bus", PLANTS), dict(TABLE_COMMANDS), {}

    def words(verb: str) -> list[str]:
        return [ids.get(word, word) for word in shlex.split(left.pop(verb))[1:]]

    def check(*verbs: str) -> None:
        for verb in verbs:
            result = bus.call(*words(verb))
            assert result.exit_code == 0, (verb, result.output)

    with bus.running():
        check("show", "missing", "download", "export")
        ids["DRAFT"] = bus.json(*words("edit"))["draft"]["id"]
        check("review", "merge")
        assert "needs an approver" in bus.call(*words("approve"), "--yes").output
        check("reject")
        ids["CHANGE"] = bus.json(*words("apply"), "--yes")["change"]
        ids["DRAFT"] = bus.json(*words("undo"))["draft"]["id"]
        check("discard", "upload", "history", "update", "replay")
        for verb in ("restore", "accept"):
            assert "no deployed file of plants.csv waits" in bus.call(*words(verb)).output
    assert (left, file.read_text()) == ({}, "code,name,plant\nHH,Hamburg,1100\n")


@pytest.mark.parametrize("line", [line for line in page_commands() if line not in TABLE_COMMANDS.values()])
def test_a_command_of_a_page_runs(incident: Incident, line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(incident.folder)
    typed(incident, line)


def test_what_is_not_typed_still_stands_somewhere() -> None:
    found = {line for page in [*PAGES, TROUBLESHOOTING] for line in inline(page)}
    found |= {
        item.text
        for block in blocks(DOCS / "reference" / "commands.md")
        if block.kind == "sh"
        for item in commands(block)
    }
    assert NOT_HERE.keys() - found == set()
