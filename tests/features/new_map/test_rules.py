"""Small pairs, each with one kind of rule or one coincidence. A second pair shows what the rule does elsewhere.

A case has the sample, the wanted sample, a second document, its wanted result, and the paths that must be marked."""

import json

import pytest
from support.suggested_maps import apply, list_wrong_paths, marks_of, suggest

from esb.features.new_map import field_choice
from esb.features.new_map.marks import ONE_ITEM
from esb.features.new_map.outline import MapRule
from esb.features.new_map.samples import detect_format

MSH = "MSH|^~\\&|A|B|C|D|20260317101500||ADT^A01|M1|P|2.5\r"
ORU = (
    MSH.replace("ADT^A01", "ORU^R01")
    + "PID|1||4839\rOBR|1|A77\rOBX|1|NM|HT||182|cm|150-199\rOBX|2|NM|WT||79.5|kg|50-90\r"
)
ORDER = '{"no":"A771","lines":[{"sku":"X1"},{"sku":"Y2"}]}'

# Faults that tools have made when they inferred types, formats and shapes from samples.
INFERENCE = {
    "a code of digits stays a text": ("zip\n24103\n", '[{"zip":"24103"}]', "zip\n01067\n", '[{"zip":"01067"}]', ""),
    "a whole number can get a fraction": ("n,m\n456,x\n", '[{"n":456}]', "n,m\n456.2,x\n", '[{"n":456.2}]', ""),
    "a long number keeps its digits": ("<a><id>4711</id></a>", '{"id":4711}', "<a><id>99999999999999999999</id></a>", '{"id":99999999999999999999}', ""),
    "a late row decides the type": ("a,b\n" + "17,x\n" * 300 + "007,x\n", "[" + '{"a":"17"},' * 300 + '{"a":"007"}]', "a,b\n01,x\n", '[{"a":"01"}]', ""),
    "0 and 1 are numbers": ("id,qty\nA7,1\nB8,0\n", '[{"id":"A7","qty":1},{"id":"B8","qty":0}]', "id,qty\nC,3\n", '[{"id":"C","qty":3}]', ""),
    "day and month can be swapped": ('{"d":"04/04/2026"}', '{"d":"2026-04-04"}', '{"d":"02/11/2026"}', '{"d":"2026-02-11"}', "d"),
    "commas in cells are no delimiter": ("a;b\n733480,00;[1, 2, 3]\n", '[{"a":733480.00,"b":"[1, 2, 3]"}]', "a;b\n1.234,5;x\n", '[{"a":1234.5,"b":"x"}]', ""),
    "a pipe is a delimiter": ("a|b\nKiel, Nord|4711\n", '[{"a":"Kiel, Nord"}]', "a|b\nx|y\n", '[{"a":"x"}]', ""),
    "a single element is a list": ("<a><tag>red</tag></a>", '{"tags":["red"]}', "<a><tag>x</tag><tag>y</tag></a>", '{"tags":["x","y"]}', "tags"),
    "an absent list has no item": ("<a><n>A7</n><v><x>471</x></v><v><x>815</x></v></a>", '{"n":"A7","v":[{"x":471},{"x":815}]}', "<a><n>B</n></a>", '{"n":"B","v":[]}', ""),
    "an absent object leaves no empty one": ('[{"id":"A7","to":{"city":"Kiel"}},{"id":"B8"}]', '[{"id":"A7","s":{"c":"Kiel"}},{"id":"B8"}]', '[{"id":"C"}]', '[{"id":"C"}]', ""),
    "null stays null": ('[{"id":"A7","n":null},{"id":"B8","n":"471"}]', '[{"id":"A7","n":null},{"id":"B8","n":471}]', '[{"id":"C","n":null}]', '[{"id":"C","n":null}]', ""),
}  # fmt: skip

COINCIDENCES = {
    "equal addresses": ('{"bill":{"city":"Kiel"},"ship":{"city":"Kiel"}}', '{"town":"Kiel"}', '{"bill":{"city":"A"},"ship":{"city":"B"}}', '{"town":"B"}', "town"),
    "equal parts of a joined text": ('{"a":"Kiel","b":"Kiel","z":"24103"}', '{"p":"24103 Kiel"}', '{"a":"A","b":"B","z":"1"}', '{"p":"1 B"}', "p"),
    "a charge of 0": ('{"net":120.50,"freight":0}', '{"total":120.50}', '{"net":10,"freight":5}', '{"total":15}', "total"),
    "a quantity of 1": ('{"qty":1,"price":19.95}', '{"value":19.95}', '{"qty":2,"price":5}', '{"value":10}', "value"),
    "a constant that is a count": ('{"l":["ab","cd"]}', '{"version":2}', '{"l":["a"]}', '{"version":2}', "version"),
    "a constant that is a flag": ('{"taxable":true}', '{"active":true}', '{"taxable":false}', '{"active":true}', "active"),
    "a fixed cut or a separator": ('{"a":"ABCD-17"}', '{"b":"ABCD"}', '{"a":"ABCDEF-1"}', '{"b":"ABCD"}', "b"),
    "the first or the last space": ('{"a":"Ina Vogt"}', '{"b":"Vogt"}', '{"a":"Anna Maria Berg"}', '{"b":"Berg"}', "b"),
    "a position without a qualifier": ('{"l":[{"v":"Kiel"},{"v":"Bonn"}]}', '{"b":"Bonn"}', '{"l":[{"v":"A"},{"v":"B"},{"v":"C"}]}', '{"b":"C"}', "b"),
    "the day of a time in UTC": ('{"t":"2026-03-17T10:00:00Z"}', '{"d":"2026-03-17"}', '{"t":"2026-03-17T23:30:00Z"}', '{"d":"2026-03-17"}', "d"),
    "a code that looks like a position": ('[{"p":1,"e":"4006"},{"p":2,"e":"4017"}]', '[{"e":"4006","m":"M-100"},{"e":"4017","m":"M-200"}]', '[{"p":1,"e":"4017"}]', '[{"e":"4017","m":"M-200"}]', "m"),
    "a sum of one line": ('{"l":[{"amount":19.95}],"paid":19.95}', '{"total":19.95}', '{"l":[{"amount":1},{"amount":2}],"paid":0}', '{"total":3}', "total"),
    "groups by two fields": ("a,b,v\nX1,Y1,471\nX1,Y1,815\nX2,Y2,333\n", '[{"v":[471,815]},{"v":[333]}]', "a,b,v\nX,Y,1\nX,Z,2\n", '[{"v":[1]},{"v":[2]}]', "v"),
    "a constant beside a field": ('[{"id":"A71","tel":"4471"},{"id":"B82"}]', '[{"id":"A71","c":{"use":"home","v":"4471"}},{"id":"B82"}]', '[{"id":"C"}]', '[{"id":"C"}]', "c.use"),
    "an id that is a position": ('[{"id":1,"s":"Pin"},{"id":2,"s":"Rope"}]', '[{"no":1,"s":"Pin"},{"no":2,"s":"Rope"}]', '[{"id":77,"s":"A"}]', '[{"no":1,"s":"A"}]', "no"),
    "two currencies": ('{"o":{"currency":"EUR"},"a":{"currency":"EUR"}}', '{"ccy":"EUR"}', '{"o":{"currency":"EUR"},"a":{"currency":"CHF"}}', '{"ccy":"CHF"}', "ccy"),
    "a day of the head and of the lines": ('{"d":"2026-03-17","l":[{"s":"Pin","d":"2026-03-17"},{"s":"Rope","d":"2026-03-17"}]}', "s,d\nPin,2026-03-17\nRope,2026-03-17\n", '{"d":"2026-01-01","l":[{"s":"A","d":"2026-02-02"}]}', "s,d\nA,2026-01-01\n", "d"),
    "a total that is a sum too": ('{"total":164.25,"l":[{"amount":90.25},{"amount":74}]}', '{"net":164.25}', '{"total":11,"l":[{"amount":9}]}', '{"net":9}', "net"),
    "a constant of two letters": ('{"country":"DE"}', '{"language":"DE"}', '{"country":"AT"}', '{"language":"DE"}', "language"),
    "two quantities": ('[{"qtyOrdered":12,"sent":12},{"qtyOrdered":40,"sent":40},{"qtyOrdered":75,"sent":75}]', '[{"qty":12},{"qty":40},{"qty":75}]', '[{"qtyOrdered":2,"sent":1}]', '[{"qty":1}]', "qty"),
    "a flag with one value": ('{"rush":"J"}', '{"rush":true}', '{"rush":"N"}', '{"rush":false}', "rush"),
    "a code that was not changed": ('[{"unit":"KG"},{"unit":"PCE"}]', '[{"unit":"KG"},{"unit":"ST"}]', '[{"unit":"MTR"}]', '[{"unit":"M"}]', "unit"),
    "a code that is the start of another": ('[{"c":"DEU"},{"c":"CHE"},{"c":"FRA"}]', '[{"c":"DE"},{"c":"CH"},{"c":"FR"}]', '[{"c":"AUT"}]', '[{"c":"AT"}]', "c"),
    "a field of one line in the head": ('{"l":[{"id":"A71","d":"Kiel"},{"id":"B82","d":"Bonn"}]}', '{"d":"Kiel"}', '{"l":[{"id":"C","d":"Ulm"}]}', '{"d":"Ulm"}', "d"),
    "rows that no list gives": ("k,jan,feb\nA7,471,815\nB8,95,333\n", "k,v\nA7,471\nA7,815\nB8,95\nB8,333\n", "k,jan,feb\nC,1,2\n", "k,v\nC,1\nC,2\n", "k v"),
}  # fmt: skip

RULES = {
    "the wanted day shows the order": ('{"d":"3/1/2012"}', '{"d":"2012-03-01"}', '{"d":"12/25/2012"}', '{"d":"2012-12-25"}', ""),
    "a qualifier without a name": ("<m><D><C5><q2>137</q2><v>20260317</v></C5></D><D><C5><q2>171</q2><v>20260422</v></C5></D></m>", '{"d":"2026-04-22"}', "<m><D><C5><q2>171</q2><v>20270105</v></C5></D><D><C5><q2>137</q2><v>20261102</v></C5></D></m>", '{"d":"2027-01-05"}', ""),
    "a day of HL7 can get a time": (f"{MSH}PID|1||4||A||19610615\r", '{"born":"1961-06-15"}', f"{MSH}PID|1||7||B||198501010000+0700\r", '{"born":"1985-01-01"}', ""),
    "a field of HL7 can repeat": (f"{MSH}PID|1||4839||Okafor||19880723\r", '{"name":"Okafor","born":"1988-07-23"}', f"{MSH}PID|1||7||A~B||19610615\r", '{"name":"B","born":"1961-06-15"}', "name"),
    "amounts are rounded before they are added": ('{"l":[{"qty":3,"price":4.25},{"qty":7,"price":11.1}]}', '{"total":90.45}', '{"l":[{"qty":0.5,"price":0.25},{"qty":0.5,"price":0.25}]}', '{"total":0.26}', ""),
    "a minus at the end": ('{"n":"89.90-"}', '{"n":-89.90}', '{"n":"7.00"}', '{"n":7}', ""),
    "a sum of products": ('{"l":[{"q":3,"p":4.25},{"q":7,"p":11.1}]}', '{"total":90.45}', '{"l":[{"q":2,"p":2}]}', '{"total":4}', ""),
    "a sum of some items": ('{"l":[{"type":"IN","v":471},{"type":"OUT","v":95},{"type":"IN","v":815}]}', '{"in":1286}', '{"l":[{"type":"IN","v":1}]}', '{"in":1}', "in"),
    "a sign by a code": ("v,dc\n14.25,C\n89.90,D\n", '[{"v":14.25},{"v":-89.90}]', "v,dc\n1.5,D\n", '[{"v":-1.5}]', ""),
    "a note that is left out": ("<a><id>A71</id><note>ramp 3</note></a>", '{"id":"A71","note":"ramp 3"}', "<a><id>B</id></a>", '{"id":"B"}', ""),
    "a name with a middle": ("f,m,l\nAnna,Maria,Berg\nTim,,Reuter\n", '[{"n":"Anna Maria Berg"},{"n":"Tim Reuter"}]', "f,m,l\nA,,B\n", '[{"n":"A B"}]', ""),
    "a cut at a length": ('[{"t":"Hexagon bolt M8"},{"t":"Pin"},{"t":"Cable 3x1.5 grey"}]', '[{"t":"Hexagon bo"},{"t":"Pin"},{"t":"Cable 3x1."}]', '[{"t":"0123456789AB"}]', '[{"t":"0123456789"}]', ""),
    "a house number": ('[{"s":"Salzweg 88"},{"s":"Am Hafen 11a"}]', '[{"s":"Salzweg","n":"88"},{"s":"Am Hafen","n":"11a"}]', '[{"s":"An der Au 7"}]', '[{"s":"An der Au","n":"7"}]', ""),
    "sums of groups": ("region,v\nNorth,471\nSouth,95\nNorth,815\n", "Region,Sum,Count\nNorth,1286,2\nSouth,95,1\n", "region,v\nA,1\nA,2\nA,3\n", "Region,Sum,Count\nA,6,3\n", ""),
    "an empty field of HL7": (f"{MSH}PID|1||4839||Okafor\r", "id,name\n4839,Okafor\n", f"{MSH}PID|1||7\r", "id,name\n7,\n", "[] id name"),
    "the head of rows": ("no,sku\nA-901,BX-410\nA-901,KL-077\n", '{"no":"A-901","skus":["BX-410","KL-077"]}', "no,sku\nB,C\n", '{"no":"B","skus":["C"]}', ""),
    "a segment by its code": (f"{MSH}PID|1||X55^^^R^PI~4839^^^N^MR\rOBX|1|NM|HT||182\rOBX|2|NM|WT||79.5\r", '{"mrn":"4839","kg":79.5}', f"{MSH}PID|1||1^^^S^MR\rOBX|1|NM|WT||60\r", '{"mrn":"1","kg":60}', "kg"),
    "a qualifier in an attribute": ('<m><A for="billing"><c>Kiel</c></A><A for="goods"><c>Bonn</c></A></m>', '{"c":"Bonn"}', '<m><A for="goods"><c>X</c></A><A for="billing"><c>Y</c></A></m>', '{"c":"X"}', ""),
    "groups within groups": ("order,box,sku\nA71,K1,Pin\nA71,K1,Rope\nA71,K2,Sand\nB82,K3,Wax\n", '[{"order":"A71","boxes":[{"box":"K1","skus":["Pin","Rope"]},{"box":"K2","skus":["Sand"]}]},{"order":"B82","boxes":[{"box":"K3","skus":["Wax"]}]}]', "order,box,sku\nC,K,a\nC,K,b\n", '[{"order":"C","boxes":[{"box":"K","skus":["a","b"]}]}]', ""),
    "three levels as rows": ('<a><o n="A71"><b n="K11"><u>Pin</u><u>Rope</u></b><b n="K22"><u>Sand</u></b></o><o n="B82"><b n="K33"><u>Wax</u></b></o></a>', "o,b,u\nA71,K11,Pin\nA71,K11,Rope\nA71,K22,Sand\nB82,K33,Wax\n", '<a><o n="C"><b n="K"><u>x</u></b></o></a>', "o,b,u\nC,K,x\n", ""),
    "one head as rows": ('{"o":[{"n":"A71","l":[{"s":"Pin"},{"s":"Rope"}]}]}', "n,s\nA71,Pin\nA71,Rope\n", '{"o":[{"n":"B","l":[{"s":"x"}]},{"n":"C","l":[{"s":"y"}]}]}', "n,s\nB,x\nC,y\n", ""),
    "the total of a head as rows": ('{"o":[{"n":"A71","l":[{"v":471},{"v":815}]},{"n":"B82","l":[{"v":95}]}]}', "n,v,total\nA71,471,1286\nA71,815,1286\nB82,95,95\n", '{"o":[{"n":"B","l":[{"v":1},{"v":2}]}]}', "n,v,total\nB,1,3\nB,2,3\n", ""),
    "a component as a list": (f"{MSH}PID|1||4839||Okafor^Jana\r", '{"name":[{"family":"Okafor","given":["Jana"]}]}', f"{MSH}PID|1||7||A^B~C^D\r", '{"name":[{"family":"A","given":["B"]},{"family":"C","given":["D"]}]}', "name name.given"),
    "elements with attributes": ('<a><p c="EUR">4.25</p></a>', "<b><v>4.25</v><c>EUR</c></b>", '<a><p c="CHF">1</p></a>', "<b><v>1</v><c>CHF</c></b>", ""),
    "one line on both sides": ("<o><Line><s>BX-410</s><q>125</q></Line></o>", "<r><Pos><a>BX-410</a><n>125</n></Pos></r>", "<o><Line><s>A</s><q>1</q></Line><Line><s>B</s><q>2</q></Line></o>", "<r><Pos><a>A</a><n>1</n></Pos><Pos><a>B</a><n>2</n></Pos></r>", "r.Pos"),
    "a code with a point in a table": ('[{"v":"1.10","n":4.25},{"v":"2.30","n":7.5}]', "v;n\n1.10;4,25\n2.30;7,5\n", '[{"v":"3.40","n":1.5}]', "v;n\n3.40;1,5\n", ""),
    "a day without its year": ("d,s\n2026-03-14,Pin\n2026-04-27,Wax\n", "d,s\n1403,Pin\n2704,Wax\n", "d,s\n2027-01-02,A\n", "d,s\n0201,A\n", ""),
    "a qualifier behind the attribute of a segment": ('<m><A SEGMENT="1"><P_Q>AG</P_Q><N>Kiel</N></A><A SEGMENT="1"><P_Q>WE</P_Q><N>Bonn</N></A></m>', '{"c":"Bonn"}', '<m><A SEGMENT="1"><P_Q>WE</P_Q><N>X</N></A><A SEGMENT="1"><P_Q>AG</P_Q><N>Y</N></A></m>', '{"c":"X"}', ""),
    "a key beside a value": ('{"m":[{"id":5089,"key":"_src","value":"mail"},{"id":5090,"key":"_vat","value":"DE811"}]}', '{"v":"DE811"}', '{"m":[{"id":1,"key":"_vat","value":"AT1"}]}', '{"v":"AT1"}', ""),
}  # fmt: skip

# The second document has more or less than the sample.
OTHER_SHAPES = {
    "a second order of results": (ORU, '{"p":"4839","r":[{"v":182},{"v":79.5}]}', f"{ORU}OBR|2|A78\rOBX|1|NM|X||5\r", '{"p":"4839","r":[{"v":182},{"v":79.5},{"v":5}]}', "p r.v"),
    "a result without a unit": (ORU, "c,u,r\nHT,cm,150-199\nWT,kg,50-90\n", f"{ORU}OBX|3|ST|X||red\r", "c,u,r\nHT,cm,150-199\nWT,kg,50-90\nX,,\n", ""),
    "a head with one or no element as rows": ('<a><o n="A71"><b><s>Pin</s></b><b><s>Wax</s></b></o><o n="B82"><b><s>Rope</s></b></o></a>', "n,s\nA71,Pin\nA71,Wax\nB82,Rope\n", '<a><o n="C"/><o n="D"><b><s>x</s></b></o></a>', "n,s\nD,x\n", ""),
    "a table without rows": ('{"l":[{"s":"Pin","n":471},{"s":"Wax","n":815}]}', "s,n\nPin,471\nWax,815\n", '{"l":[]}', "s,n\n", ""),
    "an object is null like other fields": ('[{"t":null,"firm":{"n":"Halm"}},{"t":"Prof","firm":{"n":"Kunz"}}]', "t,f\n,Halm\nProf,Kunz\n", '[{"t":"Dr","firm":null}]', "t,f\nDr,\n", ""),
    "null is no element": ('{"a":"Kiel","b":"Bonn"}', "<r><a>Kiel</a><b>Bonn</b></r>", '{"a":"Ulm","b":null}', "<r><a>Ulm</a></r>", ""),
    "null is an empty element like others": ('{"a":"Kiel","b":"Bonn"}', "<r><a>Kiel</a><b>Bonn</b><c/></r>", '{"a":"Ulm","b":null}', "<r><a>Ulm</a><b/><c/></r>", "r.c"),
    "a head without its list in the sample": ('{"o":[{"n":"A71","l":[{"s":"Pin"},{"s":"Rope"}]},{"n":"X5"},{"n":"B82","l":[{"s":"Wax"}]}]}', "n,s\nA71,Pin\nA71,Rope\nB82,Wax\n", '{"o":[{"n":"B","l":[{"s":"x"}]},{"n":"C"}]}', "n,s\nB,x\n", ""),
    "the only row is the only element": ("no,city\nA901,Kiel\n", "<r><c><no>A901</no><city>Kiel</city></c></r>", "no,city\nB,C\nD,E\n", "<r><c><no>B</no><city>C</city></c><c><no>D</no><city>E</city></c></r>", ""),
    "XML has two spellings of true": ("<a><l><n>Pin</n><a>true</a></l><l><n>Wax</n><a>false</a></l></a>", '[{"n":"Pin","a":true},{"n":"Wax","a":false}]', "<a><l><n>A</n><a>1</a></l></a>", '[{"n":"A","a":true}]', ""),
}  # fmt: skip

# The second document lacks a value that the sample has, or writes it in another way.
OTHER_VALUES = {
    "a cell can be empty": ('[{"sku":"A7","brand":"Lux"},{"sku":"B8","brand":"Eco"}]', "sku,brand\nA7,Lux\nB8,Eco\n", '[{"sku":"C"}]', "sku,brand\nC,\n", ""),
    "an empty cell becomes null as another one does": ("id,fax,boss,limit\nA7,,Ann,500\nB8,0431,Bob,1250\n", '[{"id":"A7","fax":null,"boss":"Ann","limit":500},{"id":"B8","fax":"0431","boss":"Bob","limit":1250}]', "id,fax,boss,limit\nC,,,\n", '[{"id":"C","fax":null,"boss":null,"limit":null}]', ""),
    "an empty cell is left out as another one is": ("id,fax,boss\nA7,,Ann\nB8,0431,Bob\n", '[{"id":"A7","boss":"Ann"},{"id":"B8","fax":"0431","boss":"Bob"}]', "id,fax,boss\nC,,\n", '[{"id":"C"}]', ""),
    "a missing note becomes null as another field does": ('{"id":"A771","to":null,"note":"ring twice"}', '{"id":"A771","to":null,"note":"ring twice"}', '{"id":"B","to":null}', '{"id":"B","to":null,"note":null}', "to"),
    "an amount keeps two places": ('[{"sku":"A7","price":19.99},{"sku":"B8","price":4.25}]', "sku,price\nA7,19.99\nB8,4.25\n", '[{"sku":"C","price":5.5}]', "sku,price\nC,5.50\n", ""),
    "later rows need not repeat the head": ("no,sku\nA771,X1\nA771,Y2\n", ORDER, "no,sku\nB,X\n,Y\n", '{"no":"B","lines":[{"sku":"X"},{"sku":"Y"}]}', ""),
    "a copy goes before a part of a day": ('{"per":"202604","d":"2026-04-15"}', '{"month":"202604"}', '{"per":"202612","d":"2027-01-02"}', '{"month":"202612"}', ""),
    "a cross is a flag": ("id,vip\nA7,X\nB8,\n", '[{"id":"A7","vip":true},{"id":"B8","vip":false}]', "id,vip\nC,\n", '[{"id":"C","vip":false}]', ""),
}  # fmt: skip

# The rule is right, but one value or one item does not prove it.
ONE_VALUE = {
    "a month has a name": ('{"d":"15/Apr/2015"}', '{"d":"15. April 2015"}', '{"d":"03/Dec/2015"}', '{"d":"3. Dezember 2015"}', "d"),
    "a point can separate thousands": ("a;b\n1.234;x\n", '[{"a":1234}]', "a;b\n12.000,5;x\n", '[{"a":12000.5}]', "a"),
    "a time in UTC": ('{"at":"17.03.2026 10:15"}', '{"at":"2026-03-17T09:15:00Z"}', '{"at":"01.08.2026 00:30"}', '{"at":"2026-07-31T22:30:00Z"}', "at"),
    "a time as it is written": ('{"at":"2026-03-17T10:15:42-05:00"}', '{"at":"03/17/2026 10:15 AM"}', '{"at":"2026-08-01T23:30:00-07:00"}', '{"at":"08/01/2026 11:30 PM"}', "at"),
    "thousands": ('{"n":"1,234.50"}', '{"n":"1.234,50"}', '{"n":"7"}', '{"n":"7,00"}', "n"),
    "a difference": ('{"gross":148.25,"tax":23.67}', '{"net":124.58}', '{"gross":10,"tax":1}', '{"net":9}', "net"),
    "a sum without cents": ('{"l":[{"q":3,"p":12.25},{"q":2,"p":7.95}]}', "<r><Total>52.65</Total></r>", '{"l":[{"q":1,"p":5}]}', "<r><Total>5.00</Total></r>", "r.Total"),
    "a time of HL7 has another precision": (f"{MSH}PID|1||4839\r", '{"at":"2026-03-17T10:15:00+01:00"}', MSH.replace("101500", "1015+0000") + "PID|1||4\r", '{"at":"2026-03-17T11:15:00+01:00"}', "at"),
    "a year has its name": ('{"d":"14.03.2026"}', '{"year":2026}', '{"d":"02.01.2027"}', '{"year":2027}', "year"),
    "cents with zeros": ('{"n":148.25}', "Cents,x\n0000014825,\n", '{"n":7}', "Cents,x\n0000000700,\n", "Cents x"),
    "a padding": ('{"no":4711}', '{"no":"00004711"}', '{"no":82}', '{"no":"00000082"}', "no"),
    "a cut": ('{"no":"PO-4711"}', '{"no":"4711"}', '{"no":"WEB-82"}', '{"no":"82"}', "no"),
    "an identifier in a list is no sum": ('{"ids":[{"code":"4012345000092"}]}', "<r><ID>4012345000092</ID></r>", '{"ids":[{"code":"0012345000058"}]}', "<r><ID>0012345000058</ID></r>", "r.ID"),
    "an identifier in one of two items is no sum": ('{"ids":[{"code":"40123"},{"x":"a"}]}', '{"no":"40123"}', '{"ids":[{"code":"00815"},{"code":"1"}]}', '{"no":"00815"}', "no"),
    "an identifier in a list of a list is no sum": ('{"l":[{"ids":[{"code":"4012345000092"}]}]}', "<r><Code>4012345000092</Code></r>", '{"l":[{"ids":[{"code":"0012"}]}]}', "<r><Code>0012</Code></r>", "r.Code"),
    "a number without its zeros": ('{"no":"004711"}', "<r><no>4711</no></r>", '{"no":"000082"}', "<r><no>82</no></r>", "r.no"),
    "the day before an offset": (f"{MSH}PID|1||4||A||19850101000000+0700\r", '{"born":"1985-01-01"}', f"{MSH}PID|1||7||B||19610615\r", '{"born":"1961-06-15"}', "born"),
    "an abbreviation decides between equal values": ("<a><BookgDt><Dt>2026-03-17</Dt></BookgDt><ValDt><Dt>2026-03-17</Dt></ValDt></a>", '{"ValueDate":"2026-03-17"}', "<a><BookgDt><Dt>2026-01-02</Dt></BookgDt><ValDt><Dt>2026-01-05</Dt></ValDt></a>", '{"ValueDate":"2026-01-05"}', "ValueDate"),
}  # fmt: skip

# No rule is searched for these, and no other rule may take its place without a mark.
UNSEARCHED = {
    "the number of groups": ("no,v\nA71,471\nA71,815\nB82,95\n", '{"count":2,"l":[{"no":"A71","sum":1286},{"no":"B82","sum":95}]}', "no,v\nC,1\nC,2\n", '{"count":1,"l":[{"no":"C","sum":3}]}'),
    "lines beside their heads": ('{"o":[{"id":"A71"},{"id":"B82"}],"l":[{"oId":"B82","s":"Pin"},{"oId":"A71","s":"Rope"},{"oId":"B82","s":"Sand"}]}', '[{"id":"A71","l":[{"s":"Rope"}]},{"id":"B82","l":[{"s":"Pin"},{"s":"Sand"}]}]', '{"o":[{"id":"C"}],"l":[{"oId":"X","s":"a"},{"oId":"C","s":"b"}]}', '[{"id":"C","l":[{"s":"b"}]}]'),
    "the position in a head as rows": ('{"o":[{"n":"A71","l":[{"s":"Pin"},{"s":"Rope"}]},{"n":"B82","l":[{"s":"Wax"}]}]}', "n,pos,s\nA71,1,Pin\nA71,2,Rope\nB82,1,Wax\n", '{"o":[{"n":"B","l":[{"s":"x"}]},{"n":"C","l":[{"s":"y"}]}]}', "n,pos,s\nB,1,x\nC,1,y\n"),
    "one element that is added up": ("<a><Art><s>BX-410</s><qty>12</qty><p>3.55</p></Art></a>", '{"l":[{"s":"BX-410","amount":42.60}],"count":1}', "<a><Art><s>A</s><qty>2</qty><p>1</p></Art><Art><s>B</s><qty>3</qty><p>1</p></Art></a>", '{"l":[{"s":"A","amount":2},{"s":"B","amount":3}],"count":2}'),
}  # fmt: skip

# A field of the source and a wanted one, which only chance connects, or a rule that the samples do not show.
GAPS = {
    "a day from small numbers": ({"n": 1}, {"born": "1985-01-01"}),
    "a day some days later": ({"day": "2026-03-17"}, {"due": "31.03.2026"}),
    "a factor": ({"net": 124.58}, {"gross": 148.25}),
    "a number within another text": ({"vat": "GB1232434"}, {"no": "1232434"}),
    "a code of a field with the same name": ({"sex": "M"}, {"gender": "male"}),
    "a uuid": ({}, {"uuid": "0195ce71-dc9c-72c8-bf2c-9890a4a9f0a2"}),
}
CONSTANTS = {
    "a word within a text": ({"outcome": "approved_by_network"}, {"region": "BY"}),
    "a rounded thousandth": ({"net": 1325}, {"i": 1}),
    "a difference of unrelated numbers": ({"means": 530, "tax": 11}, {"tax percent": 519}),
    "a padded count": ({"attempts": 1}, {"suffix": "0001"}),
    "a flag from any 1": ({"i": 1}, {"rush": False}),
}

CASES = INFERENCE | COINCIDENCES | RULES | OTHER_SHAPES | OTHER_VALUES


def document(text: str) -> tuple[str, str]:
    return detect_format("", text.encode()), text


@pytest.mark.slow
@pytest.mark.parametrize("name", CASES)
@pytest.mark.soak(ci_step=4)
def test_a_rule_is_right_for_another_document_or_has_a_mark(name: str) -> None:
    *texts, marked = CASES[name]
    source, wanted, *other = map(document, texts)
    suggestion = suggest((source, wanted))
    assert set(marks_of(suggestion)) == set(marked.split()), suggestion.maps
    doubted = {mark.path.replace("[]", "") for mark in suggestion.marks if mark.reason != ONE_ITEM}
    assert list_wrong_paths(suggestion, other) <= doubted, suggestion.maps


@pytest.mark.slow
@pytest.mark.parametrize("name", ONE_VALUE)
def test_one_value_proves_nothing_but_a_copy(name: str) -> None:
    *texts, marked = ONE_VALUE[name]
    source, wanted, *other = map(document, texts)
    suggestion = suggest((source, wanted))
    assert marks_of(suggestion) == dict.fromkeys(marked.split(), "GUESS"), suggestion.maps
    assert list_wrong_paths(suggestion, other) == set(), suggestion.maps


@pytest.mark.slow
@pytest.mark.parametrize("name", UNSEARCHED)
def test_a_kind_of_rule_that_is_not_searched_leaves_a_mark(name: str) -> None:
    source, wanted, *other = map(document, UNSEARCHED[name])
    suggestion = suggest((source, wanted))
    wrong = list_wrong_paths(suggestion, other)
    assert wrong and all(path.startswith(tuple(marks_of(suggestion))) for path in wrong), suggestion.maps


@pytest.mark.slow
@pytest.mark.parametrize("name", GAPS | CONSTANTS)
def test_no_rule_is_pieced_together_by_chance(name: str) -> None:
    suggestion = suggest([document(json.dumps({"town": "Kiel"} | fields)) for fields in (GAPS | CONSTANTS)[name]])
    [mark] = suggestion.marks
    assert (mark.kind, "constant" in mark.reason) == (("GAP", False) if name in GAPS else ("GUESS", True))


def test_a_pair_without_an_amount_leaves_its_currency_a_copy() -> None:
    full = '{"no":"A771","note":"x","currency":"EUR","fee":4.25}', '{"no":"A771","fee":{"v":4.25,"currency":"EUR"}}'
    bare = '{"no":"B882","currency":"CHF"}', '{"no":"B882"}'
    suggestion = suggest(*(tuple(map(document, pair)) for pair in (full, bare)))
    result = apply(suggestion, document('{"no":"C","currency":"USD","fee":7}'))
    assert json.loads(result) == {"no": "C", "fee": {"v": 7, "currency": "USD"}}


def test_texts_of_samples_stay_texts_in_keys_expressions_and_comments() -> None:
    names = [
        "a.b",
        "let x",
        "...",
        "each",
        "text",
        "in",
        "it's",
        'say "x"',
        "back\\slash",
        "{}",
        "two\nlines",
        "# GAP x",
        "ü\u2028",
    ]
    constant = "'''\"\"\"\\\n[route.x]\x7f {} body.a"
    source = {name: f"value {at * 7919}" for at, name in enumerate(names, 1)}
    source["l"] = [{"type": "a\"]'\n", "v": "Kiel"}, {"type": "b", "v": "Bonn"}]
    wanted = {
        "o": {name: source[name] for name in names},
        "c": constant,
        "j": f"{constant}Kiel",
    }
    suggestion = suggest((("json", json.dumps(source)), ("json", json.dumps(wanted))))
    assert json.loads(apply(suggestion, ("json", json.dumps(source)))) == wanted
    assert set(marks_of(suggestion)) == {"c", "j"}


@pytest.mark.parametrize("rule", ['"other"', "body.missing", "no_function(1)", "[1].map(x, optional(body.a))"])
def test_a_rule_that_the_planner_does_not_confirm_becomes_a_gap(rule: str, monkeypatch: pytest.MonkeyPatch) -> None:
    choose = field_choice.FieldChooser.choose
    monkeypatch.setattr(
        field_choice.FieldChooser,
        "choose",
        lambda self, wanted: MapRule((rule,)) if "b" in wanted.path else choose(self, wanted),
    )
    suggestion = suggest((document('{"a":"Kiel","b":"Bonn"}'),) * 2)
    assert (marks_of(suggestion), json.loads(suggestion.results[0])) == ({"b": "GAP"}, {"a": "Kiel"})


def test_a_code_gets_the_offer_of_a_lookup_with_its_candidates_and_rows() -> None:
    source = '[{"sku":"BX-410","unit":"PCE"},{"sku":"FT-902","unit":"KGM"},{"sku":"KL-077","unit":"PCE"}]'
    wanted = '[{"sku":"BX-410","uom":"ST"},{"sku":"FT-902","uom":"KG"},{"sku":"KL-077","uom":"ST"}]'
    [offer] = suggest((document(source), document(wanted))).lookups
    assert [key.source for key in offer.keys] == ["item.unit", "item.sku"]
    assert (offer.keys[0].rule, offer.keys[0].rows) == (
        """uom = 'lookup("m-uom", item.unit)'""",
        [("PCE", "ST"), ("KGM", "KG")],
    )


def test_a_gap_keeps_its_column() -> None:
    suggestion = suggest((document('[{"a":"Kiel"},{"a":"Bonn"}]'), document("x,a\r\nQ7,Kiel\r\nZ9,Bonn\r\n")))
    assert suggestion.results == [b"x,a\r\n,Kiel\r\n,Bonn\r\n"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "wanted", "other", "reason"),
    [
        ("id,city\nA771,Kiel\n", '{"city":"Kiel"}', "id,city\nA,Ulm\nB,Hof\n", "expected 1, found 2"),
        ("no,sku\nA771,X1\nA771,Y2\n", ORDER, "no,sku\nB,X\nC,Y\n", '"B" and "C"'),
        ("no,sku\nA771,X1\n", ORDER.replace(',{"sku":"Y2"}', ""), "no,sku\nB,X\nC,Y\n", '"B" and "C"'),
        (
            "<o><l><no>A771</no><sku>X1</sku></l><l><no>A771</no><sku>Y2</sku></l></o>", ORDER,
            "<o><l><no>B</no><sku>X</sku></l><l><no>C</no><sku>Y</sku></l></o>", '"B" and "C"',
        ),
        (ORU, '{"p":"4839","r":[{"v":182},{"v":79.5}]}', f"{ORU}PID|2||7\rOBR|1|B\rOBX|1|NM|X||5\r", "has 2 matches"),
    ],
)  # fmt: skip
def test_a_second_record_is_refused_where_the_map_reads_one(source: str, wanted: str, other: str, reason: str) -> None:
    suggestion = suggest((document(source), document(wanted)))
    with pytest.raises(AssertionError, match=reason):
        apply(suggestion, document(other))


def test_a_flag_refuses_a_third_text() -> None:
    wanted = '[{"id":"A7","vip":true},{"id":"B8","vip":false}]'
    suggestion = suggest((document("id,vip\nA7,Y\nB8,N\n"), document(wanted)))
    with pytest.raises(AssertionError, match="maybe"):
        apply(suggestion, document("id,vip\nC,maybe\n"))


def test_a_table_still_needs_its_identifiers_and_amounts() -> None:
    source = '[{"sku":"A7","qty":47,"brand":"Lux"},{"sku":"B8","qty":81,"brand":"Eco"}]'
    suggestion = suggest((document(source), document("sku,qty,brand\nA7,47,Lux\nB8,81,Eco\n")))
    assert "sku = 'item.sku'\nqty = 'item.qty'\nbrand = 'optional(item.brand)'" in suggestion.maps


def test_the_only_row_of_a_workbook_is_a_guess() -> None:
    assert marks_of(suggest((("xlsx", '[{"city":"Kiel"}]'), document('{"town":"Kiel"}')))) == {"town": "GUESS"}


def test_a_table_gets_the_byte_order_mark_of_its_sample() -> None:
    wanted = "\ufeffort;n\r\nKöln;471\r\nBonn;815\r\n"
    assert suggest((document("a,n\nKöln,471\nBonn,815\n"), document(wanted))).results == [wanted.encode()]


def test_attributes_of_xml_itself_keep_their_prefixes() -> None:
    wanted = '<r xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="T"><id xml:lang="de">A771</id></r>'
    assert suggest((document('{"id":"A771"}'), document(wanted))).results[0].decode().endswith(wanted)


@pytest.mark.parametrize(
    ("form", "wanted", "marks"),
    [
        ("xml", ["<o><a>A71</a><b>B82</b></o>", "<o><b>B93</b><a>A64</a></o>"], {"o.b": "GUESS"}),
        ("xml", ["<o><a>A71</a><b>B82</b></o>", "<o><a>A64</a><b>B93</b></o>"], {}),
        ("csv", ["a,b\nA71,B82\n", "b,a\nB93,A64\n"], {"b": "GUESS"}),
        ("json", ['{"a":"A71","b":"B82"}', '{"b":"B93","a":"A64"}'], {}),
    ],
)
def test_an_order_that_the_map_does_not_give_is_marked(form, wanted, marks):
    given = '{"a":"A71","b":"B82"}', '{"a":"A64","b":"B93"}'
    pairs = [(("json", one), (form, other)) for one, other in zip(given, wanted, strict=True)]
    assert marks_of(suggest(*pairs)) == marks


def test_elements_that_alternate_are_marked():
    given = '{"l":[{"k":"A71","v":"Kiel"},{"k":"B82","v":"Bonn"}]}'
    suggestion = suggest((("json", given), ("xml", "<o><k>A71</k><v>Kiel</v><k>B82</k><v>Bonn</v></o>")))
    assert "# GUESS o.v: another order is wanted: v before k[1]\n" in suggestion.maps
