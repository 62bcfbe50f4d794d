"""A further pair takes no right rule away: a group that it lacks becomes optional."""

import json

import pytest
from support.suggested_maps import apply, list_wrong_paths, marks_of, suggest

from esb.features.new_map.samples import detect_format

pytestmark = pytest.mark.slow

MSH = "MSH|^~\\&|A|B|C|D|20260317||ADT^A01|M1|P|2.5\r"
BILL = '{"use":"billing","city":"Kiel","street":"Holm 12"}'
SHIP = '{"use":"delivery","city":"Bonn","street":"Markt 7"}'
BILL_2 = '{"use":"billing","city":"Gera","street":"Anger 31"}'
JSON = '{"n":"A771","bill":{"city":"Kiel","street":"Holm 12"},"ship":{"city":"Bonn","street":"Markt 7"}}'
XML = (
    '<o><n>A771</n><Party role="BY"><city>Kiel</city><street>Holm 12</street></Party><Party role="SU"><city>Ulm</city>'
    '</Party><Party role="DP"><city>Bonn</city><street>Markt 7</street></Party></o>'
)
XML_2 = '<o><n>B882</n><Party role="{}"><city>Gera</city><street>Anger 31</street></Party></o>'
PAIRS = {
    "the only item": (JSON, f'{{"n":"A771","addresses":[{BILL}]}}', '{"n":"B882"}', '{"n":"B882","addresses":[]}'),
    "the list of one item": (JSON, f'{{"n":"A771","addresses":[{BILL}]}}', '{"n":"B882"}', '{"n":"B882"}'),
    "the object of a role": (
        XML, f'{{"n":"A771","bill":{BILL},"ship":{SHIP}}}', XML_2.format("BY"), f'{{"n":"B882","bill":{BILL_2}}}',
    ),
    "an object with a constant and a field of the head": (
        JSON, '{"n":"A771","to":{"kind":{"code":"site"},"ref":"A771","city":"Bonn"}}', '{"n":"B882"}', '{"n":"B882"}',
    ),
    "an object with a note of the head": (
        '{"note":"ring twice","ship":{"city":"Bonn"}}', '{"a":"ring twice","to":{"note":"ring twice","city":"Bonn"}}',
        '{"note":"no pallets"}', '{"a":"no pallets"}',
    ),
    "an element with a constant": (
        JSON, '<o><n>A771</n><To kind="site">Bonn</To></o>', '{"n":"B882"}', "<o><n>B882</n></o>",
    ),
    "the items of a loop": (
        '{"n":"A771","l":[{"c":"Kiel"},{"c":"Bonn"}]}', '{"n":"A771","l":[{"x":"Kiel"},{"x":"Bonn"}]}',
        '{"n":"B882","l":[]}', '{"n":"B882","l":[]}',
    ),
    "a segment": (
        f"{MSH}PID|1||P4711\rPV1|1|I|Ward7^Room12\r", '{"id":"P4711","stay":{"kind":"visit","ward":"Ward7"}}',
        f"{MSH}PID|1||P8150\r", '{"id":"P8150"}',
    ),
    "repeated segments": (
        f"{MSH}PID|1||P4711\rNK1|1|Kunz^Ina\rNK1|2|Roth^Udo\r", '{"id":"P4711","kin":[{"n":"Kunz"},{"n":"Roth"}]}',
        f"{MSH}PID|1||P8150\r", '{"id":"P8150"}',
    ),
}  # fmt: skip


def as_pairs(*texts: str) -> list[tuple]:
    documents = [(detect_format("", text.encode()), text) for text in texts]
    return list(zip(documents[::2], documents[1::2], strict=True))


@pytest.mark.soak(ci_step=2)
@pytest.mark.parametrize("lacking", PAIRS)
@pytest.mark.parametrize("order", [1, -1])
def test_both_pairs_are_as_wanted_when_one_lacks(lacking: str, order: int) -> None:
    pairs = as_pairs(*PAIRS[lacking])[::order]
    suggestion = suggest(*pairs)
    assert "GAP" not in marks_of(suggestion).values(), suggestion.maps
    assert [list_wrong_paths(suggestion, pair) for pair in pairs] == [set(), set()], suggestion.maps


def test_a_list_whose_items_need_a_rule_each_is_one_gap() -> None:
    suggestion = suggest(*as_pairs(JSON, f'{{"n":"A771","addresses":[{BILL},{SHIP}]}}'))
    assert (marks_of(suggestion), json.loads(suggestion.results[0])) == ({"addresses": "GAP"}, {"n": "A771"})


@pytest.mark.parametrize("name", ["postalCode", "account"])
def test_an_identifier_in_a_list_of_one_keeps_its_zeros(name: str) -> None:
    source = '{{"n":"A771","places":[{{"{}":"{}"}}]}}'.format
    suggestion = suggest(*as_pairs(source(name, "24103"), "<r><n>A771</n><Code>24103</Code></r>"))
    assert b">01067<" in apply(suggestion, ("json", source(name, "01067")))


def test_an_address_does_not_depend_on_the_tax_id_beside_it() -> None:
    source = '{{"supplier":{{"city":"Kiel","street":"Holm 12","taxIds":[{}]}}}}'.format
    wanted = "<r><Supplier><Address><City>Kiel</City><Street>Holm 12</Street></Address><Tax>DE8150</Tax></Supplier></r>"
    suggestion = suggest(*as_pairs(source('{"value":"DE8150"}'), wanted))
    for ids in ("", '{"value":"DE1"},{"value":"DE2"}'):
        assert apply(suggestion, ("json", source(ids))).count(b"Holm 12") == 1
