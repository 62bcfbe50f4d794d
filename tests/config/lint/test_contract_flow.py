"""The check compares the output of a route with the contracts of its targets and of the routes after it."""

import json
from pathlib import Path
from typing import Any

import pytest
from support.small_configs import HEAD, WHOLE, find_problems, registry, written

ERP = {
    "type": "object",
    "required": ["id", "total"],
    "additionalProperties": False,
    "properties": {"id": {"type": "string", "maxLength": 5}, "total": {"type": "number"}, "note": {}},
}
ORDER = {"type": "object", "required": ["id"], "properties": {"id": {"type": "string"}, "total": {"type": "number"}}}


def flow_problems(
    folder: Path, do: str, *, more: str = "", to: str = "erp", bad: str = "quarantine", erp: Any = ERP
) -> list[str]:
    """The problems of a route whose `to` stands in line 11."""
    for name, content in (("erp-order@3", erp), ("order@1", ORDER)):
        (folder / "contracts").mkdir(exist_ok=True)
        (folder / "contracts" / f"{name}.json").write_text(json.dumps(content))
    text = f"""{HEAD}[target.erp]
memory = "erp"
accepts = "erp-order@3"
[route.a]
from = {{ memory = "a" }}
bad = "{bad}"
do = [{{ read = "json" }}, {do}]
to = ["{to}"]
[route.b]
from = {{ route = true }}
do = [{{ read = "json" }}, {{ check = "erp-order@3" }}]
to = ["erp"]
{more}"""
    return [
        str(found).partition("routes.toml:")[2]
        for found in find_problems(written(folder, text), registry())
        if found.code not in WHOLE
    ]


MAP = '{ map = "m" }, { write = "json" }'


def test_a_map_that_gives_the_accepted_fields_is_valid(tmp_path: Path) -> None:
    assert flow_problems(tmp_path, MAP, more="[map.m]\nid = 'body.id'\ntotal = 'body.total'\n") == []


@pytest.mark.parametrize(
    ("fields", "code", "output"),
    [
        ("id = 'body.id'", "E375", "body.total is missing"),
        ("id = 'body.id'\ntotal = 'optional(body.total)'", "W359", "body.total may be missing"),
        ("id = 'body.id'\ntotal = 'body.total'\nsum = '1'", "E375", "body.sum is not allowed"),
    ],
)
def test_a_map_whose_field_the_target_does_not_accept_is_reported_with_both_owners(
    tmp_path: Path, fields: str, code: str, output: str
) -> None:
    (line,) = flow_problems(tmp_path, MAP, more=f"[map.m]\n{fields}\n")
    assert line.startswith(
        f'11:7 {code} route "a" (tests@example.org): according to map m, {output} for erp-order@3, '
        "which target erp (tests@example.org) accepts. Hint:"
    )


def test_a_contract_that_lets_more_through_than_the_target_is_reported_with_the_fields(tmp_path: Path) -> None:
    (line,) = flow_problems(tmp_path, '{ check = "order@1" }')
    assert line.startswith(
        '11:7 W359 route "a" (tests@example.org): a message that is valid for contract order@1 may break erp-order@3, which target erp '
        "(tests@example.org) accepts: body.total must be there; body.id has 5 characters at most; "
        "body may have no other fields"
    )


def test_the_contract_of_the_route_after_it_counts_too(tmp_path: Path) -> None:
    (line,) = flow_problems(tmp_path, MAP, more="[map.m]\nid = 'body.id'\n", to="route:b")
    assert "E375" in line
    assert "which route b (tests@example.org) accepts" in line


def test_an_event_is_held_against_the_contract_of_its_topic(tmp_path: Path) -> None:
    topic = '[topic."order.created"]\ncontract = "erp-order@3"\nowner = "shop@example.org"\n'
    (line,) = flow_problems(tmp_path, MAP, more=f"[map.m]\nid = 'body.id'\n{topic}", to="topic:order.created")
    assert line.startswith(
        '11:7 E375 route "a" (tests@example.org): according to map m, body.total is missing for erp-order@3'
    )
    assert "which topic order.created (shop@example.org) accepts" in line


def test_a_topic_that_asks_for_a_field_is_for_routes_that_have_read_it(tmp_path: Path) -> None:
    text = HEAD + '[topic.x]\npartition_by = "{body.id}"\n[route.a]\nfrom = { memory = "a" }\nto = ["topic:x"]\n'
    (found,) = [str(item) for item in find_problems(written(tmp_path, text), registry()) if item.severity == "error"]
    assert 'E178 route "a": topic x uses body.id, but the body has not been read' in found


def test_nothing_is_reported_where_bad_data_goes_on_or_another_step_changed_the_body(tmp_path: Path) -> None:
    assert flow_problems(tmp_path, MAP, more="[map.m]\nid = 'body.id'\n", bad="note") == []
    changed = '{ check = "order@1" }, { set = { "body.total" = \'1\' } }, { write = "json" }'
    assert flow_problems(tmp_path, changed) == []
