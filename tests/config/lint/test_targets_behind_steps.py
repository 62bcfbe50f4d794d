"""The checks of a target hold also where a step taps or asks it. They shorten no retention there."""

from pathlib import Path

import pytest
from support.small_configs import BEGIN, WHOLE, found, loaded, registry, written

from esb.config.loader import load
from esb.features.policy.verdict import list_checked

READ = '{ read = "json" }'
TAP = '{ tap = "side" }'
ASK = '{ ask = ["side"], into = "local.answers" }'
ENRICH = '{ enrich = "side", with = "{body}", into = "local.answer" }'
LINKS = {"tap": TAP, "ask": ASK, "tap of a tapped target": '{ tap = "relay" }'}
LINKS["tap of an asked target"] = ASK.replace("side", "relay")
SIDE = 'http = "POST http://127.0.0.1:9/side"\nid_header = "Idempotency-Key"\nonly_reads = false\n'
BY_ID = SIDE.replace("/side", "/{body.id}")


def config(side: str, *steps: str, to: str = "erp") -> str:
    targets = f"[target.side]\n{side}\n[target.relay]\n{SIDE}do = [{TAP}]\n[map.small]\nid = 'body.id'\n"
    do = ", ".join(filter(None, steps))
    return f'{BEGIN}{targets}[route.r]\nfrom = {{ memory = "in" }}\ndo = [{do}]\nto = ["{to}"]\n'


def findings(text: str, **files: str) -> list[tuple[str, str]]:
    return [(problem.code, problem.message) for problem in found(text, **files) if problem.code not in WHOLE]


FAULTS = [
    ("E178", BY_ID, ""),
    ("E178", 'any_of = ["member", "erp"]\n[target.member]\n' + BY_ID, ""),
    ("E178", SIDE + 'do = [{ write = "json" }]', ""),
    ("E179", SIDE + f"do = [{READ}]", READ),
    ("E175", SIDE + 'do = [{ map = "small" }]', READ),
    ("E340", SIDE + 'do = [{ split = "body.rows" }]', READ),
    ("E367", SIDE + 'order_by = "all"\ndo = [{ delay = "1m" }]', ""),
]


@pytest.mark.parametrize(("code", "side", "before"), FAULTS, ids=[code for code, *_ in FAULTS])
def test_an_error_of_a_target_in_to_is_one_behind_a_step_too(code: str, side: str, before: str) -> None:
    assert code in dict(findings(config(side, before, to="side")))
    for link, step in LINKS.items():
        problems = dict(findings(config(side, before, step)))
        assert "side" in problems[code], link


@pytest.mark.parametrize("step", [*LINKS.values(), ENRICH])
def test_a_changed_body_goes_to_a_tapped_or_asked_target_without_a_warning(step: str) -> None:
    assert findings(config(BY_ID, READ, '{ set = { "body.id" = "1" } }', step, '{ write = "json" }')) == []


def test_a_request_with_its_own_content_needs_no_read() -> None:
    assert findings(config(BY_ID, ENRICH.replace("{body}", "{ {'id': message.id} }"))) == []


def test_a_mapped_body_can_be_the_content_of_a_request_but_no_copy() -> None:
    side = SIDE + 'do = [{ write = "json" }]'
    assert findings(config(side, READ, '{ map = "small" }', ENRICH, '{ write = "json" }')) == []
    assert "E175" in dict(findings(config(side, READ, '{ map = "small" }', TAP, '{ write = "json" }')))


def test_targets_that_tap_each_other_are_followed_once() -> None:
    assert findings(config(SIDE + 'do = [{ tap = "relay" }]', TAP)) == []


@pytest.mark.parametrize("step", [TAP, ENRICH])
def test_a_plain_secret_in_the_steps_of_such_a_target_is_found(step: str) -> None:
    side = SIDE + """do = [{ set = { "header.x-api-key" = '"abc"' } }]"""
    assert "E172" in dict(findings(config(side, READ, step)))


def test_an_ordered_target_behind_a_tap_needs_the_order_of_a_route_that_waits() -> None:
    side = SIDE + 'order_by = "all"'
    request = ENRICH.replace("side", "erp")
    assert "W784" in dict(findings(config(side, READ, request, TAP)))
    assert "W784" not in dict(findings(config(side, READ, TAP, request)))


PERSON = {"contracts__person@1": '[field]\nname = { type = "text", class = "pii" }\n'}
ACCEPTS = SIDE + 'accepts = "person@1"\n'
LIMIT = '[defaults.retain_by_class]\npii = { body = "1d" }\n'


@pytest.mark.parametrize("step", LINKS.values())
def test_the_contract_of_such_a_target_shortens_no_retention_but_warns(step: str) -> None:
    text = config(ACCEPTS, READ, step) + LIMIT
    assert loaded(text, **PERSON).class_limits == {}
    [(code, message)] = findings(text, **PERSON)
    assert code == "W810"
    assert 'route "r"' in message


def test_a_check_or_a_short_retention_ends_the_warning_of_a_class() -> None:
    checked = config(ACCEPTS, READ, '{ check = "person@1" }', TAP) + LIMIT
    assert findings(checked, **PERSON) == []
    assert findings(config(ACCEPTS, READ, TAP) + 'retain = { body = "1d" }\n' + LIMIT, **PERSON) == []


@pytest.mark.parametrize(("step", "limited"), [(TAP, {"r", "late"}), (ASK, {"r"})])
def test_a_class_follows_the_dead_letters_of_a_copy_but_not_of_a_request(step: str, limited: set[str]) -> None:
    text = config(SIDE + 'dead_letters = "route:late"', READ, '{ check = "person@1" }', step)
    text += '[route.late]\nfrom = { route = true }\nto = ["erp"]\n' + LIMIT
    assert loaded(text, **PERSON).class_limits.keys() == limited


@pytest.mark.parametrize("step", [TAP, ASK])
def test_house_rules_do_not_take_the_steps_of_such_a_target_for_those_of_the_route(tmp_path: Path, step: str) -> None:
    text = config(ACCEPTS + 'do = [{ remove = ["body.card"] }]', READ, step)
    subjects = list_checked(load(written(tmp_path, text, **PERSON), registry()))
    [route] = [subject.scope["route"] for subject in subjects if subject.at == "route.r"]
    assert route["steps"] == ["read", "tap" if step == TAP else "ask"]
    assert route["contracts"] == route["classes"] == []
    assert [target["name"] for target in route["targets"]] == ["erp", "side"]


def test_an_unread_body_is_still_unread_as_the_content_of_a_request() -> None:
    assert "E178" in dict(findings(config(BY_ID, ENRICH)))
    assert findings(config(BY_ID + f"do = [{READ}]", ENRICH)) == []
