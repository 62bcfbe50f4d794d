"""`policy.toml`: its rules count in `esb check` and in every change, and never keep a bus from starting again."""

import json
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
from support.command_bus import CommandBus
from support.page_bus import PageBus, open_page_bus

from esb.admin.changes import applying as config_versions
from esb.cli.output import CommandError
from esb.cli.start_selection import select_config
from esb.config.loader import load
from esb.config.locations import save_last_good
from esb.config.rules import check_rules
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

CONFIG = """esb = 2
[defaults]
owner = "Lab IT"
[target.archive]
file = "out"
[target.news]
file = "news"
[route.lab]
from = { file = "lab" }
runbook = "https://wiki.example.org/lab"
do = [{ read = "json" }, { check = "result@1" }]
to = ["route:keep"]
[route.keep]
from = { route = true }
runbook = "https://wiki.example.org/keep"
to = ["archive"]
[route.news]
from = { file = "in" }
to = ["news"]
"""
NO_RUNBOOK = CONFIG.replace('runbook = "https://wiki.example.org/keep"\n', "")
WORSE = NO_RUNBOOK.replace("runbook", "contact")
FILES = {"contracts/result@1.json": json.dumps({"properties": {"finding": {"x-class": "phi"}}})}
RULE = """[rule.phi]
about = "a route with class phi has an owner and a runbook"
when = '"phi" in route.classes'
check = 'route.owner != "" && route.runbook != ""'
"""
WAIVER = '[[waive]]\nrule = "phi"\nat = "route.keep"\nreason = "it is being written"\nuntil = {}\n'
NOON = datetime(2030, 6, 30, 12, tzinfo=UTC).timestamp()


def codes(folder: Path, policy: str, config: str = CONFIG, now: float = NOON) -> list[tuple[str, str]]:
    loaded = load(write_config(folder, config, {**FILES, "policy.toml": policy}), load_plugins())
    return [(problem.code, problem.place) for problem in check_rules(loaded, now).problems]


def test_a_rule_counts_where_its_class_arrives_also_through_another_route(tmp_path: Path) -> None:
    assert codes(tmp_path, RULE) == []
    assert codes(tmp_path, RULE, NO_RUNBOOK) == [("E870", "route.keep")]
    assert codes(tmp_path, RULE + 'severity = "warning"', NO_RUNBOOK) == [("W870", "route.keep")]


@pytest.mark.parametrize(
    ("subject", "check", "places"),
    [
        ("route", '!("phi" in route.classes) || bus.encrypt', ["route.lab", "route.keep"]),
        ("route", '"check" in route.steps && route.contracts == ["result@1"]', ["route.keep", "route.news"]),
        ("route", 'route.sources.all(s, s.kind != "file" || s.auth != "" || s.address == "in")', ["route.lab"]),
        ("route", 'route.targets.all(t, t.address == "out")', ["route.news"]),
        ("route", "has(route.options.runbook)", ["route.news"]),
        ("target", "size(target.classes) == 0", ["target.archive"]),
        ("target", 'target.options.file == "out" && target.name == "archive"', ["target.news"]),
        ("bus", 'bus.approve >= 2 || !("phi" in bus.classes)', ["bus"]),
    ],
)
def test_rules_see_routes_targets_and_the_bus(tmp_path: Path, subject: str, check: str, places: list[str]) -> None:
    assert codes(tmp_path, f"[rule.a]\nfor = '{subject}'\ncheck = '{check}'") == [("E870", place) for place in places]


@pytest.mark.parametrize(
    ("when", "code"),
    [
        ('plainDate(route.review_by) < "2031-01-01"', "E870"),
        ('addDays(route.review_by, 1) == "2030-07-01"', "E870"),
        ('date(route.review_by, "%Y-%m-%d") < timestamp("2031-01-01T00:00:00Z")', "E870"),
        ('daysBetween(route.review_by, "2030-07-02") == 2', "E870"),
        ('plainDate(route.review_by) > plainDate("2031-01-01")', None),
        ('plainDate(route.options.expires) < "2031-01-01"', "E871"),
        ('addDays(route.options.expires, 1) < "2031-01-01"', "E871"),
        ("plainDate(route.review_by) < route.options.expires", "E871"),
        ('route.options.expires == "never"', "E871"),
    ],
)
def test_a_rule_compares_dates_and_an_absent_field_does_not_switch_it_off(
    tmp_path: Path, when: str, code: str | None
) -> None:
    policy = f"[rule.a]\nwhen = 'route.name == \"news\" && {when}'\ncheck = 'false'"
    found = codes(tmp_path, policy, CONFIG + 'review_by = "2030-06-30"')
    assert found == ([] if code is None else [(code, "route.news")])


def test_the_class_of_a_topic_counts_for_its_subscribers(tmp_path: Path) -> None:
    config = CONFIG.replace('{ file = "in" }', '{ topic = "lab.done" }') + '[topic."lab.done"]\ncontract = "result@1"\n'
    assert codes(tmp_path, RULE, config) == [("E870", "route.news")]


def test_a_class_in_a_field_list_counts_too(tmp_path: Path) -> None:
    files = {"policy.toml": RULE, "contracts/result@1.toml": '[field]\nfinding = { type = "text", class = "phi" }\n'}
    verdict = check_rules(load(write_config(tmp_path, NO_RUNBOOK, files), load_plugins()), NOON)
    assert [problem.code for problem in verdict.problems] == ["E870"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("policy", "code"),
    [
        (RULE.replace("route.classes", "route.clases"), "E871"),
        (RULE.replace("""'"phi" in route.classes'""", "'route.owner'"), "E871"),
        (RULE.replace("route.owner", "target.owner"), "E22"),
        (RULE.replace("&&", "&"), "E22"),
        (RULE.replace("check =", "chek ="), "E11"),
        (RULE.replace("[rule.", "[rules."), "E110"),
        (RULE.replace("[rule.phi]", "[[rule]]"), "E112"),
        (RULE + "[waive]", "E112"),
        (RULE + WAIVER.replace("until = {}", ""), "E11"),
        (RULE + WAIVER.format('"some day"'), "E11"),
        (RULE + WAIVER.format("2031-01-01").replace('"phi"', '"pii"'), "E251"),
        (RULE + WAIVER.format("2031-01-01").replace("it is being written", " "), "E251"),
        ("[rule", "E101"),
        ("", "E111"),
        ("# [rule.phi]\n[rule]", "E111"),
    ],
)
def test_a_faulty_policy_lets_nothing_pass(tmp_path: Path, policy: str, code: str) -> None:
    assert codes(tmp_path, policy)[0][0].startswith(code)


@pytest.mark.parametrize(
    ("until", "wanted"), [("2030-07-15", []), ("2030-06-30", ["W871"]), ("2030-06-29", ["E870", "W329"])]
)
def test_a_waiver_counts_up_to_its_last_day_and_says_so_before(tmp_path: Path, until: str, wanted: list[str]) -> None:
    assert [code for code, _ in codes(tmp_path, RULE + WAIVER.format(until), NO_RUNBOOK)] == wanted


def test_a_waiver_covers_only_its_own_place(tmp_path: Path) -> None:
    policy = RULE + WAIVER.format("2031-01-01").replace("route.keep", "route")
    assert [code for code, _ in codes(tmp_path, policy, NO_RUNBOOK)] == ["E870", "W330"]


def test_an_included_file_of_that_name_stays_a_part_of_the_configuration(tmp_path: Path) -> None:
    assert codes(tmp_path, '[policy.strict]\nbad = "park"', f'include = ["policy.toml"]\n{CONFIG}') == []


def test_check_fails_and_the_configuration_cannot_waive_a_rule_itself(tmp_path: Path) -> None:
    own = '[[waive]]\ncode = "W870"\nat = "route"\nreason = "no"\nuntil = 2999-01-01\n'
    write_config(tmp_path, CONFIG, {**FILES, "policy.toml": RULE})
    bus = CommandBus(tmp_path, NO_RUNBOOK + own)
    output = bus.call("check")
    assert output.exit_code == 2 and 'E870 route "keep" breaks the rule "phi": a route with class' in output.stdout
    (tmp_path / "policy.toml").write_text(RULE + 'severity = "warning"')
    output = bus.call("check")
    assert output.exit_code == 0 and "W870 route" in output.stdout
    assert "2 targets, checked against policy.toml, no errors" in output.stderr


@pytest.mark.slow
def test_a_start_is_no_way_around_a_rule_and_an_ended_waiver_does_not_prevent_it(tmp_path: Path) -> None:
    file = write_config(tmp_path, NO_RUNBOOK, {**FILES, "policy.toml": RULE})
    with pytest.raises(CommandError, match="E870"):
        select_config(file, False)
    (tmp_path / "policy.toml").write_text(RULE + WAIVER.format("2020-01-01"))
    first = select_config(file, False)[0]
    first.data_folder.mkdir()
    save_last_good(first)
    for policy in ("[rule", RULE):
        (tmp_path / "policy.toml").write_text(policy)
        assert select_config(file, False)[2] == ""
    file.write_text(NO_RUNBOOK + 'about = "another change"')
    assert select_config(file, False)[2] == ""
    file.write_text(NO_RUNBOOK.replace("runbook", "contact"))
    config, _, notice = select_config(file, False)
    assert (config.hash, notice) == (first.hash, "the configuration on disk does not pass policy.toml: esb check")


@pytest.fixture
async def bus(tmp_path: Path) -> AsyncIterator[PageBus]:
    async with open_page_bus(tmp_path, NO_RUNBOOK, FILES, sources=True) as opened:
        (tmp_path / "policy.toml").write_text(RULE)
        yield opened


@pytest.mark.slow
async def test_a_change_with_a_breach_is_not_applied_but_a_rollback_is(bus: PageBus, tmp_path: Path) -> None:
    running, file = bus.harness.bus, tmp_path / "routes.toml"
    first = running.config.hash
    file.write_text(WORSE)
    (tmp_path / "policy.toml").write_text(RULE + WAIVER.format("2001-01-01").replace("keep", "lab"))
    for dry in (True, False):
        with pytest.raises(ConfigError, match="E870"):
            await config_versions.reload(running, dry=dry)
    file.write_text(CONFIG)
    await config_versions.reload(running)
    assert running.config.hash != first
    assert "breaks the rule" in await bus.text(f"/ui/config/rollback/{first}")
    done = await config_versions.roll_back(running, "", OperatorAction(what="rollback"))
    assert 'route "keep" breaks the rule' in done.warnings[0]
    assert running.config.hash == first
    assert 'route \\"keep\\" breaks the rule' in await bus.text("/status")


@pytest.mark.slow
async def test_a_draft_with_a_breach_shows_it_and_is_not_written(bus: PageBus, tmp_path: Path) -> None:
    draft = await (await bus.client.post("/drafts/open", json={})).json()
    text = WORSE
    saved = await bus.client.post(
        "/drafts/save", json={"draft": draft["draft"], "revision": draft["revision"], "text": text}
    )
    draft = await saved.json()
    assert "E870" in await bus.text(f"/drafts/show?draft={draft['draft']}")
    request = {"draft": draft["draft"], "revision": draft["revision"], "plan": "0" * 12}
    assert (await (await bus.client.post("/drafts/apply", json=request)).json())["code"] == "E870"
    assert (tmp_path / "routes.toml").read_text() == NO_RUNBOOK


async def test_a_canary_is_no_way_around_a_rule(bus: PageBus, tmp_path: Path) -> None:
    text = CONFIG + '[bus]\ncanary = { config = "next.toml" }\n'
    (tmp_path / "routes.toml").write_text(text)
    (tmp_path / "next.toml").write_text(NO_RUNBOOK)
    with pytest.raises(ConfigError, match="E870"):
        await config_versions.reload(bus.harness.bus)


@pytest.mark.slow
def test_a_bus_starts_after_its_waiver_has_ended_and_refuses_a_new_breach(tmp_path: Path) -> None:
    write_config(tmp_path, CONFIG, {**FILES, "policy.toml": RULE + WAIVER.format("2020-01-01")})
    bus = CommandBus(tmp_path, NO_RUNBOOK)
    with bus.running() as process:
        assert "starts although it does not pass its rules" in process.tail()
        (tmp_path / "routes.toml").write_text(NO_RUNBOOK + 'about = "another change"')
        assert bus.call("plan").exit_code == 0
        (tmp_path / "routes.toml").write_text(WORSE)
        for words in (["plan"], ["apply", "--yes"]):
            output = bus.call(*words)
            assert output.exit_code == 2 and "E870" in output.stderr


NEAR = 'http = "POST http://localhost/near"\n'
COPIES = NEAR + 'dead_letters = "far"'
ASKS = NEAR + 'ask_first = { target = "far", with = "{body}", arrived = "true", not_arrived = "false" }'
ENRICH = '{ enrich = "far", with = "{body}", into = "body.more" }'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "to", "near", "far"),
    [
        ("", '"near"', COPIES, 'file = "far"'),
        ("", '{ from = "{body.to}", allow = ["near"] }', COPIES, 'file = "far"'),
        ('{ tap = "near" }', '"archive"', COPIES, 'file = "far"'),
        ("", '"pair"', COPIES, 'file = "far"'),
        ("", '"near"', ASKS, NEAR + "only_reads = true"),
        ('{ tap = "near" }', '"archive"', ASKS, NEAR + "only_reads = true"),
        (
            ENRICH,
            '"archive"',
            NEAR,
            'ldap = "ldaps://localhost"\nbase = "dc=a"\nfilter = "(cn={body})"\nattributes = ["cn"]',
        ),
        (ENRICH, '"archive"', NEAR, 'read_file = "far"\nname = "{body}"'),
    ],
)
def test_a_class_arrives_at_each_target_that_gets_values_of_a_message(tmp_path, step, to, near, far):
    config = CONFIG.replace('"result@1" }', f'"result@1" }}, {step}').replace('"route:keep"]', f'"route:keep", {to}]')
    config += f"[target.near]\n{near}\n[target.far]\n{far}\n"
    if to == '"pair"':
        config += f'[target.old]\n{NEAR}[target.pair]\nany_of = ["old", "near"]\nby = "share:{{body.no}}"\n'
        config += 'shares = { near = "100%" }\ncompare = true\n'
    rule = "[rule.a]\nfor = 'target'\nwhen = 'target.name == \"far\"'\ncheck = 'size(target.classes) == 0'"
    assert codes(tmp_path, rule, config) == [("E870", "target.far")]
