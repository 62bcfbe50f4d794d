"""With `match = "all"`, `otherwise` gets only the messages that match no other case."""

import json

import pytest
from support.small_configs import lint_messages, registry

from esb.admin.access.redactor import Redactor
from esb.admin.control_bus import create_control_bus
from esb.config.loader import load
from esb.config.tools.error_pages import MANUAL
from esb.manual.upgrade_notes import UPGRADE_PAGE, list_upgrade_notes
from esb.testing.harness import open_harness, write_config

pytestmark = pytest.mark.slow

HEAD = 'esb = 2\ndefaults.owner = "ops"\ntarget.erp.memory = "erp"\ntarget.clerk.memory = "clerk"\n'
FILES = {"lookups/t.csv": "key,to\nDE,erp\nAT,erp\nCH,erp\n"}
GERMAN = """{ when = 'body.country == "DE"', to = ["erp"] }"""
WRITTEN = f'[{GERMAN}, {{ otherwise = true, to = ["clerk"] }}]'
ON = '{ table = "t.csv", on = "body.country", otherwise = { to = ["clerk"] } }'
WHEN = ON.replace('on = "body.country"', 'when = { key = "body.country" }')
WRITTEN_COPY = WRITTEN.replace("otherwise = true", "when = 'true'")
TABLE_COPY = ON.replace('{ to = ["clerk"] }', '"drop"') + '\nto = ["clerk"]'


def route(name: str, cases: str, match: str = "all") -> str:
    source = f'from = {{ memory = "{name}" }}\ndo = [{{ read = "json" }}]'
    return f'[route.{name}]\n{source}\nmatch = "{match}"\ncases = {cases}\n'


@pytest.mark.parametrize(
    ("cases", "for_clerk"),
    [(WRITTEN, ["FR"]), (ON, ["FR"]), (WHEN, ["FR"]), (WRITTEN_COPY, ["DE", "FR"]), (TABLE_COPY, ["DE", "FR"])],
)
async def test_otherwise_gets_only_the_rest_and_a_copy_of_everything_can_be_written(cases, for_clerk):
    async with open_harness(HEAD + route("r", cases), files=FILES) as bus:
        german = await bus.send("r", '{"country": "DE"}')
        await bus.send("r", '{"country": "FR"}')
        await bus.settled()
        sent = {name: [json.loads(body)["country"] for body in bus.targets[name].bodies] for name in ("erp", "clerk")}
        assert sent["erp"] == ["DE"]
        assert sorted(sent["clerk"]) == for_clerk
        past = create_control_bus(bus.bus).past_configs
        traced = await past.recall_cases(await past.read_journey(german.id), Redactor(past.config))
        assert traced and all(case.leaves for case in traced)


def test_the_upgrade_notes_name_exactly_the_routes_whose_result_changes(tmp_path):
    changed = route("written", WRITTEN) + route("on", ON)
    same = route("when", WHEN) + route("first", WRITTEN, "first") + route("copy", WRITTEN_COPY)
    same += route("alone", '[{ otherwise = true, to = ["clerk"] }]')

    def find_notes(routes: str) -> list[list[str]]:
        config = load(write_config(tmp_path, HEAD + routes, FILES), registry())
        notes = list_upgrade_notes((MANUAL / UPGRADE_PAGE).read_text(), config, (0, 9))
        return [note["keys"] for note in notes if "when = 'true'" in note["text"]]

    assert find_notes(changed + same) == [["route.written.cases", "route.on.cases"]]
    assert find_notes(same) == []


def test_a_case_for_a_copy_of_everything_leaves_no_message_unmatched():
    assert lint_messages(HEAD + route("r", WRITTEN_COPY), whole=True) == []
