"""Loops, groups that a sample lacks, and the text of marks."""

import json

import pytest
from support.suggested_maps import apply, marks_of, suggest

from esb.features.new_map.samples import detect_format

pytestmark = pytest.mark.slow


def document(text: str) -> tuple[str, str]:
    return detect_format("", text.encode()), text


def suggest_for(*texts: str):
    return suggest(*zip(map(document, texts[::2]), map(document, texts[1::2]), strict=True))


def test_an_element_does_not_depend_on_an_unrelated_list_of_one_item() -> None:
    suggestion = suggest_for(
        '{"buyer":{"name":"Halm Bau","phones":[{"no":"0431 7788"}]}}',
        "<r><Buyer><Legal><Name>Halm Bau</Name></Legal><Reach><Tel>0431 7788</Tel></Reach></Buyer></r>",
    )
    assert marks_of(suggestion) == {"r.Buyer.Reach.Tel": "GUESS"}
    for phones in ("", ',"phones":[{"no":"1"},{"no":"2"}]'):
        assert apply(suggestion, document(f'{{"buyer":{{"name":"Rohr AG"{phones}}}}}')).count(b"Rohr AG") == 1


@pytest.mark.parametrize(
    ("source", "wanted", "path"),
    [
        ('{"addresses":[{"city":"Kiel"}]}', "<r><n>Kiel</n><Address><City>Kiel</City></Address></r>", "r.Address"),
        ('{"l":[{"s":"BX-410"}]}', '{"lines":[{"sku":"BX-410"}]}', "lines"),
        ("MSH|^~\\&|A|B|C|D|20260317||ADT^A01|M1|P|2.5\rNK1|1|Kunz^Ina\r", '{"kin":"Kunz"}', "kin"),
    ],
)
def test_one_item_proves_no_rule_for_a_second(source: str, wanted: str, path: str) -> None:
    assert marks_of(suggest_for(source, wanted))[path] == "GUESS"


def test_a_list_that_reads_no_item_is_no_loop() -> None:
    suggestion = suggest_for("<a><p>urn:en:2017</p><n>A771</n></a>", '{"n":"A771","tags":["eu-2017-x"]}')
    assert json.loads(apply(suggestion, document("<a><n>B</n></a>"))) == {"n": "B", "tags": ["eu-2017-x"]}


LACKING = {
    "the parent of an element": (
        "<o><n>A771</n><d><to><c>Kiel</c></to></d></o>", '{"n":"A771","d":{"to":[{"c":"Kiel"}]}}',
        "<o><n>B882</n></o>", '{"n":"B882"}',
    ),
    "the parent of a list that stays empty": (
        '{"n":"A771","d":{"l":[{"c":"Kiel"},{"c":"Bonn"}]}}', '{"n":"A771","l":["Kiel","Bonn"]}',
        '{"n":"B882"}', '{"n":"B882","l":[]}',
    ),
    "a list that is added up": (
        '{"n":"A771","t":{"r":[{"q":3,"p":4.25},{"q":7,"p":11.1}]}}',
        '{"n":"A771","rates":[{"amount":12.75},{"amount":77.7}],"total":90.45}',
        '{"n":"B882"}', '{"n":"B882","total":0}',
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", LACKING)
def test_a_group_that_a_further_pair_lacks_becomes_optional(name: str) -> None:
    suggestion = suggest_for(*LACKING[name])
    assert list(map(json.loads, suggestion.results)) == list(map(json.loads, LACKING[name][1::2])), suggestion.maps


def test_an_element_with_attributes_gives_its_text_within_a_list() -> None:
    suggestion = suggest_for('<a><x s="1">GB9832</x><y>998877</y></a>', '{"l":[{"c":"GB9832","d":"998877"}]}')
    assert json.loads(suggestion.results[0]) == {"l": [{"c": "GB9832", "d": "998877"}]}


def test_the_order_of_two_items_proves_no_sorting() -> None:
    source = '{"l":[{"n":815,"s":"Kiel"},{"n":471,"s":"Ulm"}]}'
    assert marks_of(suggest_for(source, '{"l":[{"s":"Ulm"},{"s":"Kiel"}]}')) == {"l": "GUESS"}


def test_elements_keep_the_order_of_all_samples() -> None:
    pairs = [{"a": "Kiel", "c": "Bonn"}, {"a": "Gera", "b": "Jena"}, {"c": "Hamm", "b": "Suhl"}]
    wanted = ["<r>" + "".join(f"<{key}>{text}</{key}>" for key, text in pair.items()) + "</r>" for pair in pairs]
    suggestion = suggest_for(*(text for pair in zip(map(json.dumps, pairs), wanted, strict=True) for text in pair))
    assert [result.decode().endswith(text) for result, text in zip(suggestion.results, wanted, strict=True)] == [
        True
    ] * 3


def test_the_other_rule_of_a_guess_has_the_variables_of_its_map() -> None:
    heads = [
        {"c": city, "l": [{"s": f"X{n + at}", "d": city} for n in (471, 815)]}
        for at, city in enumerate(("Kiel", "Bonn"))
    ]
    wanted = [{"l": [{"s": line["s"], "c": line["d"]} for line in head["l"]]} for head in heads]
    suggestion = suggest_for(json.dumps(heads), json.dumps(wanted))
    assert {mark.rival for mark in suggestion.marks} <= {"outer.c", "item.d"} and suggestion.marks, suggestion.maps


def test_a_path_has_one_short_mark() -> None:
    source = '{"aVeryLongNameOfAPart":{"anotherVeryLongName":{"aThirdVeryLongName":{"l":[{"v":"Kiel"},{"v":"Bonn"}]}}}}'
    marks = suggest_for(source, '{"b":"Kiel","l":[{"k":"first"},{"k":"second"},{"k":"third"}]}').marks
    assert [mark.path for mark in marks] == ["b", "l"]
    assert max(len(mark.reason) for mark in marks) <= 80


@pytest.mark.parametrize(
    "group",
    [
        [{"system": "urn:x", "use": "home", "town": "Kiel"}],
        {"kind": "fee", "why": "Freight"},
        {"why": "Freight", "rule": "VAT19"},
        {"on": "2026-03-17", "due": "2026-04-16"},
    ],
)
def test_a_group_that_is_mostly_guessed_is_one_gap(group: object) -> None:
    source = '{"n":"A771","c":"Kiel","fees":[{"why":"Freight","taxes":[{"rule":"VAT19"}]}]}'
    assert marks_of(suggest_for(source, json.dumps({"n": "A771", "g": group}))) == {"g": "GAP"}


def test_a_list_of_one_item_within_another_has_no_second_mark() -> None:
    source = '{"boxes":[{"no":"K471","parts":[{"sku":"BX-410"}]}]}'
    assert marks_of(suggest_for(source, source)) == {"boxes": "GUESS"}


def test_a_long_beginning_of_several_paths_gets_a_name() -> None:
    party = "<SellerParty><Name>Halm Bau</Name><City>Kiel</City><Street>Holm 12</Street></SellerParty>"
    source = f"<TradeInvoice><HeaderAgreement>{party}</HeaderAgreement></TradeInvoice>"
    suggestion = suggest_for(source, '{"name":"Halm Bau","city":"Kiel","street":"Holm 12"}')
    assert "\"let sellerParty\" = 'body.TradeInvoice.HeaderAgreement.SellerParty'" in suggestion.maps
    assert "city = 'sellerParty.City'" in suggestion.maps
