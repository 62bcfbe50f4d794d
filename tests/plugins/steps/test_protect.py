"""The steps `tokenize`, `encrypt`, `decrypt` and `hash`."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.steps.protect import values
from support.dry_runs import run_command

from esb import MessageError, NotReady, Reply
from esb.admin.control_bus import create_control_bus
from esb.config.loader import load
from esb.config.tools.affected_routes import affected_routes
from esb.dry_run.impact import impact_on
from esb.features.canary.control import start_configured
from esb.features.canary.slot import CanarySlot
from esb.features.replay.handlers import preview_replay
from esb.keys import parse_keys
from esb.testing.harness import Harness, open_harness, write_config

OLD, NEW = "an-old-key-that-only-tests-ever-use", "a-new-key-that-only-tests-ever-use-"
KEYS = parse_keys(OLD, "test")
OLD_ID, NEW_ID = KEYS.current.id, parse_keys(NEW, "test").current.id
IBAN = "DE02120300000000202051"
ORDER = json.dumps({"id": 1, "iban": IBAN})
HEAD = 'esb = 2\n[defaults]\nowner = "a@example.org"\n[target.out]\nmemory = "out"\n'


def route(steps: str, format: str = "json", name: str = "a") -> str:
    do = f'[{{ read = "{format}" }}, {steps}, {{ write = "{format}" }}]'
    return f'[route.{name}]\nfrom = {{ http = "POST /{name}" }}\ndo = {do}\nto = ["out"]\n'


SECRETS = '[secrets]\nfield-key = "file:key"\n'


@asynccontextmanager
async def bus(folder: Path, step: str) -> AsyncIterator[Harness]:
    text = HEAD + SECRETS + route(step) + route('{ decrypt = ["body.iban"] }', name="back")
    async with open_harness(text, files={"key": OLD}, folder=folder) as harness:
        yield harness


async def sent(harness: Harness, body: Any, name: str = "a") -> Any:
    before = len(harness.targets["out"].bodies)
    await harness.send(name, body if isinstance(body, str) else json.dumps(body))
    await harness.settled()
    [delivered] = harness.targets["out"].bodies[before:]
    return json.loads(delivered)


def explain(folder: Path, step: str, content: str, format: str = "json") -> str:
    config = write_config(folder, HEAD + SECRETS + route(step, format), {"key": OLD, "input": content})
    return run_command("explain", "a", "--input", str(folder / "input"), "-f", str(config))[1]


@pytest.mark.slow
@pytest.mark.parametrize(("step", "is_equal"), [("tokenize", True), ("encrypt", False)])
async def test_a_target_gets_no_value_and_decrypt_restores_it(tmp_path: Path, step: str, is_equal: bool) -> None:
    async with bus(tmp_path, f'{{ {step} = ["body.iban"] }}') as harness:
        first, second = await sent(harness, ORDER), await sent(harness, ORDER)
        assert first["iban"].startswith(f"{step[:3]}.{OLD_ID}.")
        assert IBAN not in first["iban"]
        assert (first == second) is is_equal
        assert await sent(harness, first, "back") == await sent(harness, second, "back") == json.loads(ORDER)


async def test_equal_values_in_one_message_are_encrypted_differently(tmp_path: Path) -> None:
    async with bus(tmp_path, '{ encrypt = ["body.iban", "body.other"] }') as harness:
        found = await sent(harness, {"iban": [IBAN, IBAN], "other": IBAN})
    assert len({*found["iban"], found["other"]}) == 3


async def test_a_hash_depends_on_the_key_and_the_text_but_not_on_the_type(tmp_path: Path) -> None:
    async with bus(tmp_path, '{ hash = ["body.iban"] }') as harness:
        number, text, other = (await sent(harness, {"iban": [7, "7", 8]}))["iban"]
        (tmp_path / "key").write_text(f"{NEW}\n{OLD}")
        rotated = (await sent(harness, {"iban": 7}))["iban"]
    assert number == text != other
    assert rotated.rpartition(".")[2] != number.rpartition(".")[2]


async def test_after_a_rotation_new_values_have_the_new_key_and_old_ones_still_open(tmp_path: Path) -> None:
    async with bus(tmp_path, '{ tokenize = ["body.iban"] }') as harness:
        old = await sent(harness, ORDER)
        (tmp_path / "key").write_text(f"{NEW}\n{OLD}")
        assert (await sent(harness, ORDER))["iban"].startswith(f"tok.{NEW_ID}.")
        assert (await sent(harness, old, "back"))["iban"] == IBAN


async def test_with_key_id_a_new_first_key_changes_nothing(tmp_path: Path) -> None:
    async with bus(tmp_path, f'{{ tokenize = ["body.iban"], key_id = "{OLD_ID}" }}') as harness:
        old = await sent(harness, ORDER)
        (tmp_path / "key").write_text(f"{NEW}\n{OLD}")
        assert await sent(harness, ORDER) == old


@pytest.mark.slow
@pytest.mark.parametrize(("content", "reason"), [("", "is empty"), ("short", "32 random"), (NEW, f"only {NEW_ID}")])
async def test_without_its_key_a_step_leaves_the_message_with_the_sender(
    tmp_path: Path, content: str, reason: str
) -> None:
    async with bus(tmp_path, f'{{ encrypt = ["body.iban"], key_id = "{OLD_ID}" }}') as harness:
        (tmp_path / "key").write_text(content)
        with pytest.raises(NotReady, match=reason):
            await harness.send("a", ORDER)
        assert reason in harness.bus.services.healths["route.a.encrypt"].reason
        (tmp_path / "key").write_text(OLD)
        assert (await sent(harness, ORDER))["iban"].startswith("enc.")
        assert harness.bus.services.healths["route.a.encrypt"].state == "up"
        assert len(harness.targets["out"].bodies) == 1


@pytest.mark.parametrize(
    "value",
    ["text ü", "7", 7, -(10**30), Decimal("1.50"), 0.1, True, False, b"\xff", datetime(2026, 1, 1, tzinfo=UTC)],
    ids=repr,
)
def test_decrypt_restores_the_type(value: Any) -> None:
    for sealed in (values.tokenize(KEYS.current, value), values.encrypt(KEYS.current, "here", value)):
        assert repr(values.decrypt(KEYS, sealed)) == repr(value)


def test_values_that_an_earlier_version_has_made_stay_the_same() -> None:
    assert values.tokenize(KEYS.current, "A") == "tok.25baf68f.gpiLxwRQ1gU8qOT0_pzQ3A6q"
    assert values.decrypt(KEYS, "enc.25baf68f.Y322NTd0M_dpXBBGyxqNbCvruVxGJOKHpmArdEIG") == "A"
    assert (
        values.keyed_hash(KEYS.current, "A")
        == "hash.25baf68f.4d922662bb4502e585d0bf1cc0adbc14202881d19f8eaf9ec07ea5728d04c05b"
    )


def test_a_value_that_was_changed_or_cut_is_refused() -> None:
    sealed = values.encrypt(KEYS.current, "here", IBAN)
    changed = [sealed[:at] + ("A" if sealed[at] != "A" else "B") + sealed[at + 1 :] for at in range(len(sealed))]
    cut = [sealed[:at] for at in range(len(sealed))]
    for wrong in (*changed, *cut, f"tok{sealed[3:]}", values.keyed_hash(KEYS.current, IBAN), IBAN, 7):
        with pytest.raises(MessageError) as refusal:
            values.decrypt(KEYS, wrong)
        assert refusal.value.code in ("M680", "M681")


HL7 = "MSH|^~\\&|A|B|C|D|20260101||ADT^A40|1|P|2.5\rPID|1||11||Ann^Meyer~Ann^Roth\rPID|2||22||Ann\r"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("format", "path", "content", "count"),
    [
        ("json", "body.a.b", '{"a": [{"b": "Ann"}, {"c": 1}, {"b": ["Ann", null, ""]}]}', 2),
        ("json", "body.a[*]", '{"a": {"b": "Ann", "c": {"#d": "Ann"}}}', 2),
        ("json", "body.a[k=1].b", '{"a": [{"k": 1, "b": "Ann"}, {"k": 2, "b": "Bo"}]}', 1),
        ("xml", "body.O.N", '<O><N>Ann</N><N nick="Ann">Ann</N><M>Bo</M></O>', 3),
        ("xml", "body.O.N['@nick']", '<O><N>Bo</N><N nick="Ann">Bo</N></O>', 1),
        ("csv", "body.rows.n", "n,m\nAnn,1\nAnn,2\n", 2),
        ("hl7", "body.PID.5", HL7, 5),
        ("hl7", "body.PID.patient_name.1", HL7, 3),
        ("hl7", "body.PID-5", HL7 + HL7, 10),
    ],
)
@pytest.mark.soak(ci_step=4)
async def test_a_path_reaches_every_repetition(
    tmp_path: Path, format: str, path: str, content: str, count: int
) -> None:
    routes = route(f'{{ tokenize = ["{path}"] }}', format) + route(f'{{ decrypt = ["{path}"] }}', format, "back")
    async with open_harness(HEAD + SECRETS + routes, files={"key": OLD}) as harness:
        await harness.send("a", content)
        await harness.settled()
        await harness.send("back", harness.targets["out"].bodies[0])
        await harness.settled()
        protected, restored = harness.targets["out"].bodies
    assert (protected.count(b"Ann"), protected.count(b"tok.")) == (0, count)
    assert (restored.count(b"Ann"), restored.count(b"tok.")) == (content.count("Ann"), 0)


@pytest.mark.parametrize(
    ("format", "path", "content", "code"),
    [
        ("json", "body.a.b", '{"a": "Ann"}', "M282"),
        ("xml", "body.O.N", "<O><N>Ann <b>M</b> x</N></O>", "M682"),
        ("hl7", "body.PID", HL7, "M682"),
        ("hl7", "body.P*.5", HL7, "M682"),
        ("hl7", "body.PID.patient_nam", HL7, "M750"),
    ],
)
def test_a_message_stops_when_a_value_would_stay_readable(
    tmp_path: Path, format: str, path: str, content: str, code: str
) -> None:
    assert f"=> quarantined {code}" in explain(tmp_path, f'{{ encrypt = ["{path}"] }}', content, format)


@pytest.mark.parametrize("step", ["tokenize", "encrypt", "hash"])
def test_bad_note_does_not_pass_a_readable_value_on(tmp_path: Path, step: str) -> None:
    said = explain(tmp_path, f'{{ {step} = ["body.a.b"], bad = "note" }}', '{"a": "Ann"}')
    assert "=> quarantined M282" in said


def test_bad_note_does_not_skip_a_step_within_a_case_that_cannot_be_decided(tmp_path: Path) -> None:
    step = '{ cases = [{ when = "body.kind == 1", do = [{ hash = ["body.a"] }] }], bad = "note" }'
    assert "=> quarantined" in explain(tmp_path, step, '{"a": "Ann"}')


def test_a_path_that_reaches_nothing_is_reported(tmp_path: Path) -> None:
    assert "done; nothing at body.mail" in explain(tmp_path, '{ hash = ["body.mail"] }', '{"id":1}')


@pytest.mark.slow
@pytest.mark.parametrize("step", ["tokenize", "encrypt", "hash"])
async def test_a_plan_sees_a_change_only_when_the_configuration_names_another_key(tmp_path: Path, step: str) -> None:
    async with bus(tmp_path, f'{{ {step} = ["body.iban"] }}') as harness:
        await sent(harness, ORDER)
        running, registry = harness.bus.config, harness.bus.registry
        text = running.file.read_text()

        async def is_same(old: str, new: str) -> bool:
            wanted = load(running.file, registry, text_overrides={"routes.toml": text.replace(old, new, 1)})
            impact = await impact_on([running.data_folder], 10, (running, registry), (wanted, registry), frozenset("a"))
            assert (impact.examined, impact.same + len(impact.groups)) == (1, 1)
            return impact.same == 1

        assert await is_same("[route.a]", '[route.a]\nabout = "payments"')
        (tmp_path / "key").write_text(f"{NEW}\n{OLD}")
        assert await is_same("[route.a]", '[route.a]\nabout = "payments"')
        assert not await is_same('["body.iban"]', f'["body.iban"], key_id = "{OLD_ID}"')


async def test_a_plan_sees_that_the_secret_names_another_file(tmp_path: Path) -> None:
    async with bus(tmp_path, '{ tokenize = ["body.iban"] }') as harness:
        await sent(harness, ORDER)
        running, registry = harness.bus.config, harness.bus.registry
        (tmp_path / "other").write_text(NEW)
        text = running.file.read_text().replace("file:key", "file:other")
        wanted = load(running.file, registry, text_overrides={"routes.toml": text})
        routes = affected_routes(load(running.file, registry), wanted)
        impact = await impact_on([running.data_folder], 10, (running, registry), (wanted, registry), routes)
        assert impact.counts == {"body": 1}


STEPS = '{ tokenize = ["body.a"] }, { encrypt = ["body.b"] }, { hash = ["body.c"] }'
ROW = {"a": IBAN, "b": IBAN, "c": IBAN}
WAYS = {
    "plain": route(STEPS),
    "once": route(STEPS) + 'once = "{body.a}"\n',
    "split": route(f'{{ split = "body.rows" }}, {STEPS}'),
    "before a split": route('{ encrypt = ["body.rows.b"] }, { split = "body.rows" }'),
    "split and gather": route(f'{{ split = "body.rows" }}, {STEPS}, {{ gather = "split" }}'),
    "gather": route(f'{{ gather = "all", until = {{ count = "1", idle = "1h" }} }}, {STEPS}'),
    "request": route(
        f'{{ encrypt = ["body.rows.b"] }}, {{ enrich = "crm", with = "{{body}}", into = "body.crm" }}, {STEPS}'
    ),
    "handed over": route('{ split = "body.rows" }').replace('"out"', '"route:b"')
    + route(STEPS, name="b").replace('http = "POST /b"', "route = true"),
    "at the target": route('{ split = "body.rows" }').replace(
        '["out"]', f'[{{ target = "out", do = [{{ read = "json" }}, {STEPS}, {{ write = "json" }}] }}]'
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.soak(ci_step=3)
async def test_canary_plan_and_replay_see_no_change_where_there_is_none(tmp_path: Path, way: str) -> None:
    text = f'{HEAD}[target.crm]\nhttp = "POST http://127.0.0.1:1/"\nsafe_to_repeat = true\n{SECRETS}{WAYS[way]}'
    tried = text.replace('{ read = "json" }', '{ read = "json" }, { set = { "local.unused" = "1" } }')
    trial = '[bus]\ncanary = { config = "next.toml", share = "100%", undo_if = ["output differs > 0.1%"] }\n[defaults]'
    files = {"key": OLD, "next.toml": tried}
    async with open_harness(text.replace("[defaults]", trial), files=files, folder=tmp_path) as harness:
        await start_configured(harness.bus)
        out, running, registry = harness.targets["out"], harness.bus.config, harness.bus.registry
        out.answer("422", "422")
        harness.targets["crm"].answer(Reply(body=b"{}", media_type="application/json"))
        await harness.send("a", json.dumps({**ROW, "rows": [ROW, ROW]}))
        await harness.settled()
        first = {item.id: item.body for item in out.received}
        assert all(b"enc." in body for body in first.values())
        assert len(set(first.values())) == len(first) > 0

        trial = harness.bus.parts[CanarySlot].trial
        assert (trial.state, trial.evidence.impact.groups, trial.evidence.impact.unknown) == ("tried", [], 0)
        assert trial.evidence.compared > 0

        control, held = create_control_bus(harness.bus), {"all": True, "kind": "dead", "through": "now"}
        assert (await preview_replay(control, held))["counts"] == {"same": len(first)}

        wanted = load(running.file, registry, text_overrides={"routes.toml": tried})
        for keys in (OLD, f"{NEW}\n{OLD}"):
            (tmp_path / "key").write_text(keys)
            impact = await impact_on(
                [running.data_folder], 10, (running, registry), (wanted, registry), frozenset("ab")
            )
            if (way, keys) != ("request", OLD) and way == "request":
                assert impact.unknown == 1, "the request has other values now, so its response is not known"
            else:
                assert (impact.same, impact.groups) == (impact.examined, []) != (0, [])


@pytest.mark.slow
@pytest.mark.parametrize(("option", "outcome"), [("", "changes"), (f', key_id = "{OLD_ID}"', "same")])
async def test_a_replay_after_a_rotation_shows_a_change_unless_the_step_names_its_key(
    tmp_path: Path, option: str, outcome: str
) -> None:
    async with bus(tmp_path, f'{{ encrypt = ["body.iban"]{option} }}') as harness:
        harness.targets["out"].answer("422")
        await harness.send("a", ORDER)
        await harness.settled()
        (tmp_path / "key").write_text(f"{NEW}\n{OLD}")
        shown = await preview_replay(create_control_bus(harness.bus), {"all": True, "kind": "dead", "through": "now"})
        assert shown["counts"] == {outcome: 1}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (route('{ hash = ["body.a"] }'), 'E213 route "a": no secret named "field-key"'),
        (SECRETS + route('{ hash = ["body.a"], key = "hunter2" }'), "E172"),
        (SECRETS + route('{ hash = ["header.a"] }'), "E231"),
        (SECRETS + route('{ hash = ["body.a", "body.a.b"] }'), "E231"),
        (SECRETS + route('{ hash = ["body.a"], key_id = "x" }'), "E120"),
        (SECRETS + route('{ write = "json" }, { hash = ["body.a"] }, { read = "json" }'), "E178"),
        (SECRETS + route('{ check = "o@1" }, { hash = ["body.ibn"] }'), "W750"),
        (SECRETS + route('{ check = "o@1" }, { hash = ["body.iban"] }, { set = { "body.x" = "body.ibn" } }'), '"iban"'),
    ],
)
def test_the_check_finds_mistakes_at_and_behind_a_step(tmp_path: Path, text: str, expected: str) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts/o@1.json").write_text('{"properties": {"iban": {}}, "additionalProperties": false}')
    (tmp_path / "routes.toml").write_text(HEAD + text)
    assert expected in run_command("check", "-f", str(tmp_path / "routes.toml"))[1]
