"""Filters, orders, defaults, split texts and joined lists: the rule of one pair is right for a further document."""

import pytest
from support.suggested_maps import list_wrong_paths, marks_of, suggest

from esb.features.new_map.samples import detect_format

pytestmark = pytest.mark.slow


def xml(*rows: str) -> str:
    """An element `r` with an element `p` for each text of attributes."""
    return "<r>" + "".join(f"<p {row}/>" for row in rows) + "</r>"


# The sample, its wanted result, a further document, its wanted result, and the marked paths.
FILTERS = {
    "by a flag": (
        '{"l":[{"id":"A71","on":true},{"id":"B82","on":false},{"id":"C93","on":true}]}',
        '{"l":["A71","C93"]}',
        '{"l":[{"id":"D","on":false},{"id":"E","on":true}]}',
        '{"l":["E"]}',
        "l",
    ),
    "by a flag that is mostly absent": (
        '{"l":[{"id":"A71"},{"id":"B82","void":true},{"id":"C93"}]}',
        '{"l":["A71","C93"]}',
        '{"l":[{"id":"D","void":false},{"id":"E","void":true},{"id":"F"}]}',
        '{"l":["D","F"]}',
        "l",
    ),
    "by a letter in rows": (
        "name;aktiv\nKunz;J\nRoth;N\nVogt;J\n",
        '[{"n":"Kunz"},{"n":"Vogt"}]',
        "name;aktiv\nA;N\nB;J\n",
        '[{"n":"B"}]',
        "n",
    ),
    "by a quantity with a comma": (
        "sku;menge\nPin;1,5\nWax;0,0\nRope;4,0\n",
        "Art,Qty\nPin,1.5\nRope,4.0\n",
        "sku;menge\nA;0\nB;0,5\n",
        "Art,Qty\nB,0.5\n",
        "Art Qty",
    ),
    "not by a store that would group as well": (
        '{"l":[{"s":"Pin","qty":4,"store":"W1"},{"s":"Wax","qty":0,"store":"W1"},{"s":"Rope","qty":3,"store":"W2"}]}',
        '{"l":[{"a":"Pin"},{"a":"Rope"}]}',
        '{"l":[{"s":"A","qty":0,"store":"W1"},{"s":"B","qty":1,"store":"W1"}]}',
        '{"l":[{"a":"B"}]}',
        "l",
    ),
    "with a return": (
        '{"l":[{"s":"Pin","qty":4},{"s":"Wax","qty":0},{"s":"Rope","qty":-3}]}',
        '{"l":["Pin","Rope"]}',
        '{"l":[{"s":"A","qty":-1},{"s":"B","qty":0}]}',
        '{"l":["A"]}',
        "l",
    ),
    "of XML with one element": (
        xml('n="Pin" type="A"', 'n="Wax" type="T"', 'n="Rope" type="A"'),
        '{"l":[{"n":"Pin"},{"n":"Rope"}]}',
        xml('n="X" type="A"'),
        '{"l":[{"n":"X"}]}',
        "l",
    ),
    "of XML without an element": (
        xml('n="Pin" type="A"', 'n="Wax" type="T"', 'n="Rope" type="A"'),
        '{"l":[{"n":"Pin"},{"n":"Rope"}]}',
        '<r a="1"/>',
        '{"l":[]}',
        "l",
    ),
    "that leaves one code out": (
        '{"l":[{"s":"Pin","state":"open"},{"s":"Wax","state":"void"},{"s":"Rope","state":"paid"}]}',
        "<r><s>Pin</s><s>Rope</s></r>",
        '{"l":[{"s":"A","state":"void"},{"s":"B","state":"new"}]}',
        "<r><s>B</s></r>",
        "r.s",
    ),
    "by two codes": (
        "s,status\nPin,10\nWax,20\nRope,30\nSand,40\n",
        '{"l":["Pin","Rope"]}',
        "s,status\nA,30\nB,50\nC,10\n",
        '{"l":["A","C"]}',
        "l",
    ),
    "by a field that is there": (
        "name,mail\nKunz,k@example.org\nRoth,\nVogt,v@example.org\n",
        '{"l":["Kunz","Vogt"]}',
        "name,mail\nA,\nB,b@example.org\n",
        '{"l":["B"]}',
        "l",
    ),
    "that keeps one item": (
        '{"l":[{"s":"Pin","state":"done"},{"s":"Wax","state":"open"},{"s":"Rope","state":"done"}]}',
        '{"todo":[{"a":"Wax"}]}',
        '{"l":[{"s":"A","state":"open"},{"s":"B","state":"open"}]}',
        '{"todo":[{"a":"A"},{"a":"B"}]}',
        "todo",
    ),
    "of lines as rows": (
        '{"o":[{"n":"A71","l":[{"s":"Pin","qty":2},{"s":"Wax","qty":0}]},{"n":"B82","l":[{"s":"Rope","qty":5},{"s":"Axe","qty":7}]}]}',
        "n,s\nA71,Pin\nB82,Rope\nB82,Axe\n",
        '{"o":[{"n":"C","l":[{"s":"x","qty":0},{"s":"y","qty":1}]}]}',
        "n,s\nC,y\n",
        "n s",
    ),
    "of results in HL7": (
        "MSH|^~\\&|A|B|C|D|20260317||ORU^R01|M1|P|2.5\rOBX|1|NM|HT||182||||||F\rOBX|2|NM|WT||79||||||P\rOBX|3|NM|HR||64||||||F\r",
        '{"l":[{"c":"HT"},{"c":"HR"}]}',
        "MSH|^~\\&|A|B|C|D|20260317||ORU^R01|M1|P|2.5\rOBX|1|NM|A||1||||||P\rOBX|2|NM|B||2||||||F\r",
        '{"l":[{"c":"B"}]}',
        "l",
    ),
    "that is sorted too": (
        "s,qty,pos\nPin,4,30\nWax,0,20\nRope,3,40\nSand,9,10\n",
        '{"l":["Sand","Pin","Rope"]}',
        "s,qty,pos\nA,1,100\nB,0,5\nC,2,20\n",
        '{"l":["C","A"]}',
        "l",
    ),
}
ORDERS = {
    "by a number in a text": (
        xml('s="Pin" pos="10"', 's="Wax" pos="2"', 's="Rope" pos="7"'),
        '{"l":["Wax","Rope","Pin"]}',
        xml('s="A" pos="100"', 's="B" pos="9"'),
        '{"l":["B","A"]}',
        "l",
    ),
    "of XML with one element": (
        xml('s="Pin" pos="10"', 's="Wax" pos="2"', 's="Rope" pos="7"'),
        '{"l":["Wax","Rope","Pin"]}',
        xml('s="A" pos="100"'),
        '{"l":["A"]}',
        "l",
    ),
    "by a German day": (
        "s;tag\nPin;17.03.2026\nWax;02.03.2026\nRope;09.03.2026\nAxe;28.03.2026\n",
        '{"l":["Wax","Rope","Pin","Axe"]}',
        "s;tag\nA;01.01.2027\nB;31.12.2026\n",
        '{"l":["B","A"]}',
        "l",
    ),
    "from the highest": (
        '{"l":[{"s":"Pin","v":4.5},{"s":"Wax","v":19},{"s":"Rope","v":2},{"s":"Axe","v":7}]}',
        '{"l":["Wax","Axe","Pin","Rope"]}',
        '{"l":[{"s":"A","v":9},{"s":"B","v":10},{"s":"C","v":1}]}',
        '{"l":["B","A","C"]}',
        "l",
    ),
    "from the highest, with equal keys": (
        "s,v\nPin,4\nWax,19\nRope,4\nAxe,7\n",
        '{"l":["Wax","Axe","Pin","Rope"]}',
        "s,v\nA,1\nB,1\nC,2\n",
        '{"l":["C","A","B"]}',
        "l",
    ),
    "of five names": (
        '{"l":["Ulm","Kiel","Bonn","Suhl","Gera"]}',
        '{"l":["Bonn","Gera","Kiel","Suhl","Ulm"]}',
        '{"l":["Hof","Aue"]}',
        '{"l":["Aue","Hof"]}',
        "",
    ),
    "that is reversed": (
        '{"l":["Ulm","Bonn","Kiel"]}',
        '{"l":["Kiel","Bonn","Ulm"]}',
        '{"l":["B","A","C"]}',
        '{"l":["C","A","B"]}',
        "l",
    ),
    "within groups": (
        "no,pos,s\nA71,2,Pin\nA71,3,Axe\nA71,1,Wax\nB82,1,Rope\n",
        '[{"no":"A71","l":["Wax","Pin","Axe"]},{"no":"B82","l":["Rope"]}]',
        "no,pos,s\nC,2,x\nC,1,y\n",
        '[{"no":"C","l":["y","x"]}]',
        "l",
    ),
}
DEFAULTS = {
    "for an absent field": (
        '[{"a":"Kiel"},{"n":1},{"a":"Ulm"},{"n":2}]',
        '[{"c":"Kiel"},{"c":"n/a"},{"c":"Ulm"},{"c":"n/a"}]',
        '[{"n":3},{"a":"X"}]',
        '[{"c":"n/a"},{"c":"X"}]',
        "c",
    ),
    "for an empty cell": (
        "s,qty\nPin,47\nWax,\nRope,12\n",
        '[{"s":"Pin","qty":47},{"s":"Wax","qty":1},{"s":"Rope","qty":12}]',
        "s,qty\nA,\nB,5\n",
        '[{"s":"A","qty":1},{"s":"B","qty":5}]',
        "qty",
    ),
    "for null, beside capitals": (
        '[{"s":"Pin","unit":"kg"},{"s":"Wax","unit":null},{"s":"Rope","unit":"mtr"}]',
        "s,unit\nPin,KG\nWax,PCE\nRope,MTR\n",
        '[{"s":"A"},{"s":"B","unit":"l"}]',
        "s,unit\nA,PCE\nB,L\n",
        "unit",
    ),
    "from the head": (
        '{"ccy":"EUR","l":[{"s":"Pin","ccy":"CHF"},{"s":"Wax"},{"s":"Rope","ccy":"USD"}]}',
        "s,c\nPin,CHF\nWax,EUR\nRope,USD\n",
        '{"ccy":"PLN","l":[{"s":"A"}]}',
        "s,c\nA,PLN\n",
        "c",
    ),
    "from another number, late in the sample": (
        xml('a="471" b="12"', 'a="815" b="13"', 'a="333" b="14"', 'b="95"', 'b="68"'),
        '{"l":[{"v":471},{"v":815},{"v":333},{"v":95},{"v":68}]}',
        xml('b="1"', 'a="2" b="3"'),
        '{"l":[{"v":1},{"v":2}]}',
        "",
    ),
    "from another field, and then a constant": (
        "n,mobile,phone\nKunz,0171 5,0431 7\nRoth,,0228 9\nVogt,,\nBerg,0160 3,\n",
        "n,tel\nKunz,0171 5\nRoth,0228 9\nVogt,none\nBerg,0160 3\n",
        "n,mobile,phone\nA,,\nB,,2\n",
        "n,tel\nA,none\nB,2\n",
        "tel",
    ),
}
SPLITS = {
    "into no part": (
        '{"n":"A771","k":"steel, outdoor, sale"}',
        '{"n":"A771","l":["steel","outdoor","sale"]}',
        '{"n":"B","k":""}',
        '{"n":"B","l":[]}',
        "l",
    ),
    "with spaces here and there": (
        "<a><k>red wine, oak,sale</k></a>",
        '{"l":["red wine","oak","sale"]}',
        "<a><k>x,  y</k></a>",
        '{"l":["x","y"]}',
        "l",
    ),
    "of an empty element": (
        "<a><n>A771</n><k>oak|sale</k></a>",
        '{"n":"A771","l":["oak","sale"]}',
        "<a><n>B</n><k/></a>",
        '{"n":"B","l":[]}',
        "l",
    ),
    "into numbers": (
        "n;sizes\nPin;38/40/42\nWax;\nRope;44/46\n",
        '[{"n":"Pin","l":[38,40,42]},{"n":"Wax","l":[]},{"n":"Rope","l":[44,46]}]',
        "n;sizes\nA;7\nB;\n",
        '[{"n":"A","l":[7]},{"n":"B","l":[]}]',
        "",
    ),
    "into objects": (
        '{"to":"ina@example.org;udo@example.com"}',
        '{"l":[{"mail":"ina@example.org"},{"mail":"udo@example.com"}]}',
        '{"to":"a;b;c"}',
        '{"l":[{"mail":"a"},{"mail":"b"},{"mail":"c"}]}',
        "l",
    ),
    "into elements": (
        '{"k":"steel outdoor sale"}',
        "<r><Tags><Tag>steel</Tag><Tag>outdoor</Tag><Tag>sale</Tag></Tags></r>",
        '{"k":"a b"}',
        "<r><Tags><Tag>a</Tag><Tag>b</Tag></Tags></r>",
        "r.Tags.Tag",
    ),
}
JOINS = {
    "of texts": ('{"tags":["steel","sale"]}', '{"k":"steel;sale"}', '{"tags":["a","b","c"]}', '{"k":"a;b;c"}', "k"),
    "of no item": (
        '{"n":"A771","tags":["steel","sale"]}',
        '{"n":"A771","k":"steel;sale"}',
        '{"n":"B","tags":[]}',
        '{"n":"B","k":""}',
        "k",
    ),
    "of one element": (
        "<a><t>steel</t><t>sale</t></a>",
        '{"k":"steel / sale"}',
        "<a><t>oak</t></a>",
        '{"k":"oak"}',
        "k",
    ),
    "of attributes": (
        xml('no="4711"', 'no="815"'),
        '{"k":"4711,815"}',
        xml('no="007"', 'no="1"', 'no="2"'),
        '{"k":"007,1,2"}',
        "k",
    ),
    "of numbers in each item": (
        '[{"n":"Pin","l":[38]},{"n":"Wax","l":[40,42]}]',
        "n,l\nPin,38\nWax,40|42\n",
        '[{"n":"A","l":[1,2,3]}]',
        "n,l\nA,1|2|3\n",
        "",
    ),
    "of the rows of a group": (
        "no,s\nA71,Pin\nA71,Wax\nB82,Rope\n",
        '[{"no":"A71","k":"Pin, Wax"},{"no":"B82","k":"Rope"}]',
        "no,s\nC,x\nC,y\nC,z\n",
        '[{"no":"C","k":"x, y, z"}]',
        "",
    ),
}
KINDS = {"a filter": FILTERS, "an order": ORDERS, "a default": DEFAULTS, "a split": SPLITS, "a join": JOINS}
CASES = {f"{kind} {name}": case for kind, cases in KINDS.items() for name, case in cases.items()}


@pytest.mark.parametrize("name", CASES)
@pytest.mark.soak(ci_step=3)
def test_the_rule_is_right_for_a_further_document_and_marked_unless_proven(name: str) -> None:
    *texts, marked = CASES[name]
    source, wanted, *further = ((detect_format("", text.encode()), text) for text in texts)
    suggestion = suggest((source, wanted))
    assert list_wrong_paths(suggestion, further) == set(), suggestion.maps
    assert marks_of(suggestion) == dict.fromkeys(marked.split(), "GUESS"), suggestion.maps


def test_the_mark_names_a_filter_and_an_order_that_are_both_unproven() -> None:
    source = xml(
        'kind="goods" art="C-3" price="30.00"',
        'kind="freight" art="FR" price="7.90"',
        'kind="goods" art="A-1" price="120.50"',
        'kind="goods" art="B-2" price="9.95"',
    )
    wanted = '{"l":[{"art":"A-1","price":120.50},{"art":"C-3","price":30.00},{"art":"B-2","price":9.95}]}'
    [mark] = suggest((("xml", source), ("json", wanted))).marks
    assert '== "goods" are taken' in mark.reason
    assert mark.reason.endswith('sorted by decimal(x["@price"])')
