"""The workbench of a running bus: rights, hidden values, drafts, and its process."""

import asyncio
import base64
import json
import re
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.page_bus import PageBus, open_page_bus
from support.users import USERS, bearer, limited_user, user_section
from support.waiting import until
from support.workbench import CONFIG, INVOICE, UNITS, edited, sample

from esb.admin.changes import plan_process
from esb.admin.changes.applying import reload
from esb.admin.changes.plan_main import make_plan
from esb.errors import Busy
from esb.features.drafts import applying
from esb.features.workbench import process
from esb.features.workbench.process import TrialProcess
from esb.features.workbench.trial.__main__ import JobRunner

PROTECTED = """
[bus]
hide = ["City"]
step_timeout = "1h"
budget = 1000000000000
[[waive]]
code = "W326"
at = "var"
reason = "the workbench must hide it"
[var]
password = "Qzvariable7"
[secrets]
field-key = "file:key"
[route.protect]
from = { memory = "protect" }
do = [{ read = "json" }, { tokenize = ["body.iban"] }, { set = { "body.sync_token" = '"Qzconstant7"' } }, { write = "json" }]
to = ["books"]
[[test]]
name = "one"
route = "invoices"
given = { text = "<Invoice/>" }
expect = { state = "done" }
"""
DECIDING = """
[decision.a]
csv = "a.csv"
when = { code = '"x"' }
[map.place]
place = '"in " + body.found.City'
[route.decides]
from = { memory = "decides" }
do = [{ read = "xml" }, { decide = "a", into = "body.found" }, { map = "place" }, { write = "json" }]
to = ["books"]
"""
WITH_FORMS = """
[target.postgres]
sql = "postgresql://erp@127.0.0.1:1/erp"
password = "secret:field-key"
table = "prices"
[target.maria]
sql = "mariadb://erp%40site@127.0.0.1:1/erp"
password = "secret:field-key"
table = "prices"
[target.hook]
http = "POST http://127.0.0.1:1/in?name=Qzaddress7"
headers = { name = "Qzheader7" }
[target.files]
file = "forms"
name = "{body.card}.json"
[route.forms]
from = { memory = "forms" }
do = [{ read = "json", types = { card = "int" } }, { set = { "body.sync_token" = '"Qzset7"' } },
  { keep = '"Qzfirst7" != body.sync_token', reason = "known" },
  { keep = '!(body.sync_token == "Qzkeep7")', reason = "known" }, { set = { "body.db" = 'var.db' } }, { write = "json" }]
cases = [
  { name = "known", when = 'body.iban == "x"', to = ["hook", "files"] },
  { name = "rest", otherwise = true, to = ["postgres", "maria"] },
]
"""
PEOPLE = USERS + user_section("adam", "admin") + limited_user("olaf", 'other = ["payloads"]', "admin")
ARTICLE = "article = 'item.Article'"
WITH_UNIT = f"""{ARTICLE}\nunit = 'lookup("units", item.Amount["@unit"])'\n{UNITS}"""
TABLES = {"units.csv": "code,unit\nMTR,Meter\nLTR,Liter\n"}


@pytest.fixture
async def bus(tmp_path: Path) -> AsyncIterator[PageBus]:
    files = {"key": "k" * 40, "lookups/a.csv": "a\n", "lookups/z.csv": "z\n"}
    async with open_page_bus(tmp_path, CONFIG + PROTECTED + PEOPLE, files) as opened:
        yield opened


@pytest.fixture
def without_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    runner = JobRunner()

    async def run(self: TrialProcess, job: bytes) -> bytes:
        return msgspec.json.encode(await runner.run(job))

    monkeypatch.setattr(TrialProcess, "run", run)
    monkeypatch.setattr(plan_process, "_run_process", lambda job: asyncio.to_thread(make_plan, job))


async def call(bus: PageBus, path: str, fields: Any = None, user: str = "ada", status: int = 200) -> Any:
    path = path if "/" in path else f"/workbench/{path}"
    response = await bus.client.request("GET" if fields is None else "POST", path, json=fields, headers=bearer(user))
    assert response.status == status, await response.text()
    return await response.json()


async def save(bus: PageBus, status: int = 200, **more: Any) -> Any:
    opened = await call(bus, "open", {"route": "invoices"})
    fields = {"tables": TABLES, "samples": [sample()], "versions": opened["versions"], **more}
    return await call(bus, "save", edited(opened, ARTICLE, WITH_UNIT, **fields), status=status)


async def apply(bus: PageBus, saved: Any, status: int = 200) -> Any:
    plan = await call(bus, f"/drafts/plan?draft={saved['draft']}")
    fields = {"draft": saved["draft"], "revision": saved["revision"], "plan": plan["hash"]}
    return await call(bus, "/drafts/apply", fields, status=status)


@pytest.mark.usefixtures("without_processes")
class TestInOneProcess:
    async def test_only_an_admin_works_here_and_sees_samples_only_with_the_right(self, bus: PageBus) -> None:
        for path in ("open", "try", "suggest", "vary", "save"):
            await call(bus, path, {}, "paula", 403)
        assert len((await call(bus, "open", {"route": "invoices"}))["samples"]) == 1
        assert (await call(bus, "open", {"route": "invoices"}, "adam"))["samples"] == []

    @pytest.mark.slow
    async def test_a_draft_names_the_tests_of_its_route_that_will_fail(self, bus: PageBus, tmp_path: Path) -> None:
        (tmp_path / "tests").mkdir()
        test = '[[test]]\nname = "{}"\nroute = "{}"\ngiven = {{ file = "in.xml" }}\nexpect.delivered.books = {}\n'
        (tmp_path / "tests/in.xml").write_text(INVOICE)
        (tmp_path / "tests/a.toml").write_text(test.format("two", "invoices", 1) + test.format("foreign", "other", 7))
        opened = await call(bus, "open", {"route": "invoices"})

        async def run_tests(old: str, new: str) -> Any:
            return (await call(bus, "save", edited(opened, old, new, versions=opened["versions"])))["tests"]

        assert "two" not in (await run_tests("number =", "no ="))["failing"]
        assert await run_tests("item.Article", "item.Nothing") == {"failing": ["one", "two"], "lacks_secrets": False}
        steps = '{ tokenize = ["body.number"] }, { set = { "body.x" = "int(body.number)" } }, { write'
        assert (await run_tests("{ write", steps))["lacks_secrets"]
        (tmp_path / "tests/a.toml").write_text("[[test")
        assert (await run_tests("number =", "no ="))["problem"].startswith("a.toml: ")

    async def test_drafts_of_one_route_have_different_names(self, bus: PageBus) -> None:
        await save(bus)
        await save(bus)
        titles = [draft["title"] for draft in (await call(bus, "/drafts"))["drafts"]]
        assert titles == ["Edit of route invoices", "Edit of route invoices (2)"]

    @pytest.mark.slow
    async def test_after_a_rollback_the_running_map_and_table_are_tried(self, bus: PageBus, tmp_path: Path) -> None:
        await apply(bus, await save(bus))
        (tmp_path / "lookups/units.csv").write_text("code,unit\nMTR,Qzwrong\nLTR,Qzwrong\n")
        file = tmp_path / "routes.toml"
        file.write_text(file.read_text().replace("number =", "qzwrong ="))
        await reload(bus.harness.bus)
        await call(bus, "/rollback", {})
        opened = await call(bus, "open", {"route": "invoices"})
        tried = await call(bus, "try", edited(opened, samples=[sample()]))
        assert tried["outputs"] and "qzwrong" not in str(tried).lower()

    async def test_the_tables_of_the_folder_are_offered_without_their_rows(self, bus: PageBus, tmp_path: Path) -> None:
        (tmp_path / "lookups/a.csv").write_bytes(b"\xef\xbb\xbfsep=;\r\ncode;name\r\n1;one\r\n")
        tables = (await call(bus, "open", {"route": "invoices"}))["folder_tables"]
        assert tables == {"a.csv": {"head": "sep=;\r\ncode;name"}, "z.csv": {"head": "z"}}

    @pytest.mark.parametrize(("option", "column"), [('value = "City"', ""), ("", ".City")])
    async def test_no_expression_sees_a_hidden_column(self, bus: PageBus, tmp_path: Path, option, column) -> None:
        (tmp_path / "lookups/a.csv").write_text("code,City\nx,Qztown\n")
        lines = f"""at = '"in " + lookup("a", "x"){column}'\n[lookup.a]\ncsv = "a.csv"\nkey = "code"\n{option}\n"""
        opened = await call(bus, "open", {"route": "invoices"})
        tried = json.dumps(await call(bus, "try", edited(opened, ARTICLE, lines, samples=[sample()])))
        assert "in ***" in tried and "uses a hidden value" in tried and "Qztown" not in tried

    async def test_no_step_sees_a_hidden_column_of_a_decision(self, bus: PageBus, tmp_path: Path) -> None:
        (tmp_path / "lookups/a.csv").write_text("code,City\nx,Qztown\n")
        file = tmp_path / "routes.toml"
        file.write_text(file.read_text() + DECIDING)
        await reload(bus.harness.bus)
        opened = await call(bus, "open", {"route": "decides"})
        tried = json.dumps(await call(bus, "try", edited(opened, '"in "', '"at "', samples=[sample()])))
        assert "at ***" in tried and "Qztown" not in tried

    async def test_a_trial_does_not_load_other_routes(self, bus: PageBus, tmp_path: Path) -> None:
        file = tmp_path / "routes.toml"
        file.write_text(file.read_text().replace('memory = "other"', 'nothing = "other"'))
        tried = await call(bus, "try", edited(await call(bus, "open", {"route": "invoices"}), samples=[sample()]))
        assert (tried["faults"], len(tried["outputs"])) == ([], 1)

    @pytest.mark.slow
    async def test_a_stored_message_comes_masked_and_only_with_the_right_for_its_route(self, bus: PageBus) -> None:
        own, other = [(await bus.harness.send(route, INVOICE)).id for route in ("invoices", "other")]
        for user, uid, status in (("adam", own, 403), ("olaf", own, 403), ("olaf", other, 200), ("ada", "none", 404)):
            await call(bus, f"/ui/workbench/messages/{uid}", user=user, status=status)
        taken = await call(bus, f"/ui/workbench/messages/{own}")
        assert taken["is_masked"]
        opened, field = await call(bus, "open", {"route": "invoices"}), "city = 'string(raw).reverse()'"
        tried = await call(bus, "try", edited(opened, ARTICLE, field, samples=[taken]))
        assert tried["faults"] == []
        shown = json.loads(tried["outputs"][0]["text"])["lines"][0]["city"][::-1]
        assert "Weber" in shown and "Bonn" not in shown
        assert f"/messages/{own}" in str(await call(bus, "/actions"))

    @pytest.mark.slow
    async def test_a_route_whose_hidden_values_have_a_form_is_tried_and_keeps_its_secrets(self, tmp_path: Path) -> None:
        text = CONFIG + PROTECTED.replace('"City"', '"name"') + WITH_FORMS + PEOPLE
        text = text.replace("[var]", '[var]\ndb = "postgresql://erp:a@Qzrest7@127.0.0.1/erp?sig=Qzsig7"')
        async with open_page_bus(tmp_path, text, {"key": "k" * 40}) as bus:
            opened, given = await call(bus, "open", {"route": "forms"}), [sample('{"iban": "x", "card": "7"}')]
            assert "postgresql://erp@" in opened["text"] and "Qz" not in str(opened)
            tried = await call(bus, "try", edited(opened, samples=given))
            assert [str(fault) for fault in tried["faults"] if fault["severity"] == "error"] == []
            assert {item["target"] for item in tried["outputs"]} >= {"hook", "files"} and "Qz" not in str(tried)
            for mark in re.findall(r'"\*\*\*\d+"', opened["text"]):
                copied = edited(opened, "{ write =", f'{{ set = {{ "body.x" = {mark} }} }}, {{ write =', samples=given)
                assert "Qz" not in str(await call(bus, "try", copied))

    async def test_no_expression_reaches_a_secret_variable_or_the_value_of_a_token(self, bus: PageBus) -> None:
        await bus.harness.send("protect", '{"iban": "Qziban7"}')
        await bus.harness.settled()
        (token,) = bus.harness.targets["books"].bodies
        opened = await call(bus, "open", {"route": "protect"})
        tried = await call(bus, "try", edited(opened, "tokenize", "decrypt", samples=[sample(token)]))
        assert [fault["code"] for fault in tried["faults"] if fault["severity"] == "error"] == ["M681"]
        step = "set = { 'body.x' = 'base64.encode(bytes(var.password))' }"
        tried = await call(bus, "try", edited(opened, 'tokenize = ["body.iban"]', step, samples=[sample("{}")]))
        assert "Qz" not in f"{opened}{tried}"
        assert base64.b64decode(json.loads(tried["outputs"][0]["text"])["x"]) == b"***"

    @pytest.mark.slow
    async def test_variants_show_no_hidden_value_and_no_sample_of_a_test(self, bus: PageBus, tmp_path: Path) -> None:
        (tmp_path / "contracts").mkdir(exist_ok=True)
        (tmp_path / "contracts/in@1.toml").write_text('[field]\niban = { type = "text" }\n')
        opened = await call(bus, "open", {"route": "protect"}, "adam")
        steps = """read = "json", shape = "in@1" }, { set = { "body.x" = 'has(body.iban) ? 1 : int(var.password)' } }"""
        request = edited(opened, 'read = "json" }', steps, samples=[sample('{"iban": "a"}')])
        varied = await call(bus, "vary", request, "adam")
        assert [one["change"] for one in varied["variants"]] == ["iban is absent"]
        assert "Qz" not in str(varied)
        assert (await call(bus, "vary", {**request, "samples": []}, "adam"))["variants"] == []
        assert bus.harness.targets["books"].bodies == []

    @pytest.mark.slow
    async def test_saving_makes_one_draft_whose_apply_writes_the_text_the_table_and_the_test(
        self, bus: PageBus, tmp_path: Path
    ) -> None:
        before, first = (tmp_path / "routes.toml").read_text(), await save(bus)
        saved = await save(bus, draft=first["draft"], revision=first["revision"])
        assert len((await call(bus, "/drafts"))["drafts"]) == 1
        assert not any((tmp_path / name).exists() for name in saved["files"][1:])
        assert (await apply(bus, saved))["applied"]
        assert (tmp_path / "routes.toml").read_text() == before.replace(f"{ARTICLE}\n", WITH_UNIT)
        await bus.harness.send("invoices", INVOICE)
        await bus.harness.settled()
        assert bus.harness.targets["books"].bodies == [(tmp_path / "tests/invoices-invoice.books.json").read_bytes()]
        assert b"Liter" in bus.harness.targets["books"].bodies[0]

    @pytest.mark.slow
    async def test_a_test_for_an_unchanged_route_has_a_plan_and_is_written(self, bus: PageBus, tmp_path: Path) -> None:
        opened, before = await call(bus, "open", {"route": "invoices"}), (tmp_path / "routes.toml").read_text()
        saved = await call(bus, "save", edited(opened, samples=[sample()], versions=opened["versions"]))
        assert (await apply(bus, saved))["applied"]
        assert (tmp_path / "tests/invoices-invoice.xml").read_text() == INVOICE
        header = "[route.invoices]"
        assert (tmp_path / "routes.toml").read_text() == before.replace(
            header, f"# Tested in tests/invoices-invoice.toml\n{header}"
        )

    @pytest.mark.slow
    @pytest.mark.parametrize("field", ["x = 'var.password'", 'City = "***1"'])
    async def test_a_result_with_a_hidden_value_says_so_and_is_no_wanted_result(self, bus: PageBus, field: str) -> None:
        opened = await call(bus, "open", {"route": "invoices"})
        assert (await call(bus, "try", edited(opened, samples=[sample()])))["notes"] == []
        request = edited(opened, ARTICLE, field, samples=[sample()])
        assert "hidden value" in str((await call(bus, "try", request))["notes"])
        request["versions"] = opened["versions"]
        assert "Add the wanted result" in (await call(bus, "save", request, status=400))["title"]

    @pytest.mark.slow
    @pytest.mark.parametrize("was_there", [False, True])
    async def test_a_failed_apply_removes_only_the_new_files(
        self, bus: PageBus, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, was_there: bool
    ) -> None:
        async def fail(*arguments: Any) -> None:
            raise Busy("not now")

        monkeypatch.setattr(applying, "apply_plan", fail)
        saved = await save(bus)
        if was_there:
            (tmp_path / "lookups/units.csv").write_text(TABLES["units.csv"])
        await apply(bus, saved, 503)
        assert [name for name in saved["files"][1:] if (tmp_path / name).exists()] == ["lookups/units.csv"] * was_there

    @pytest.mark.slow
    async def test_no_draft_overwrites_a_file_or_names_one_elsewhere(self, bus: PageBus, tmp_path: Path) -> None:
        await save(bus, 400, tables={"../units.csv": "a\n"})
        assert "has changed on disk" in (await save(bus, 409, versions={"routes.toml": "old"}))["title"]
        saved = await save(bus)
        (tmp_path / "lookups/units.csv").write_text("code,unit\n")
        assert "units.csv has been created" in str(await call(bus, f"/drafts/plan?draft={saved['draft']}"))
        assert "units.csv has been created" in (await save(bus, 409, samples=[]))["detail"]


@pytest.mark.slow
async def test_the_bus_delivers_while_an_expression_computes_until_it_is_stopped(
    bus: PageBus, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened, limits, timeout = await call(bus, "open", {"route": "invoices"}), [], asyncio.timeout

    def note_limit(seconds: float) -> asyncio.Timeout:
        limit = timeout(seconds)
        limits.extend([limit] if seconds == process.TIMEOUT_S else [])
        return limit

    monkeypatch.setattr(asyncio, "timeout", note_limit)
    endless = (
        "x = '" + "".join(f'string(raw).split("").all({name}, ' for name in "abcde") + 'a + b + c + d + e != "")))))\''
    )
    slow = asyncio.create_task(call(bus, "try", edited(opened, ARTICLE, endless, samples=[sample()]), status=400))
    await until(lambda: limits)
    await bus.harness.send("invoices", INVOICE)
    await bus.harness.settled()
    assert len(bus.harness.targets["books"].bodies) == 1
    assert not slow.done()
    limits[0].reschedule(0)
    assert "was stopped" in (await slow)["title"]
    assert (await call(bus, "try", edited(opened, samples=[sample()])))["outputs"]
