"""A SOAP service and an XML Schema with booleans, numbers and lists, and routes that use them."""

import re

XS = 'xmlns:xs="http://www.w3.org/2001/XMLSchema" xmlns:t="urn:t"'
SCHEMA = f"""<xs:schema {XS} targetNamespace="urn:t" elementFormDefault="qualified">
<xs:simpleType name="Digit"><xs:restriction base="xs:boolean"><xs:pattern value="0|1"/></xs:restriction></xs:simpleType>
<xs:simpleType name="Zip">
  <xs:restriction base="xs:integer"><xs:pattern value="[0-9]{{5}}"/></xs:restriction></xs:simpleType>
<xs:element name="Ask"><xs:complexType><xs:sequence><xs:element name="No" type="xs:string"/>
  <xs:element name="Rush" type="xs:boolean" minOccurs="0"/></xs:sequence></xs:complexType></xs:element>
<xs:element name="R"><xs:complexType><xs:sequence>
  <xs:element name="Ok" type="xs:boolean"/><xs:element name="Word" type="xs:string"/>
  <xs:element name="Digit" type="t:Digit"/><xs:element name="Count" type="xs:int" minOccurs="0"/>
  <xs:element name="Zip" type="t:Zip" minOccurs="0"/>
  <xs:element name="Maybe" type="xs:boolean" minOccurs="0" nillable="true"/>
  <xs:element name="Flag" type="xs:boolean" minOccurs="0" maxOccurs="unbounded"/>
  <xs:element name="Signed" minOccurs="0"><xs:complexType><xs:simpleContent><xs:extension base="xs:boolean">
    <xs:attribute name="by" type="xs:string"/></xs:extension></xs:simpleContent></xs:complexType></xs:element>
  <xs:element name="Line" minOccurs="0" maxOccurs="unbounded"><xs:complexType><xs:sequence>
    <xs:element name="Sku" type="xs:string"/><xs:element name="Free" type="xs:boolean"/>
  </xs:sequence><xs:attribute name="gift" type="xs:boolean"/></xs:complexType></xs:element>
</xs:sequence><xs:attribute name="test" type="xs:boolean" use="required"/></xs:complexType></xs:element></xs:schema>"""
WSDL = f"""<definitions xmlns="http://schemas.xmlsoap.org/wsdl/" xmlns:soap="http://schemas.xmlsoap.org/wsdl/soap/"
  {XS} targetNamespace="urn:t"><types>{SCHEMA}</types>
<message name="In"><part name="p" element="t:Ask"/></message><message name="Out"><part name="p" element="t:R"/></message>
<portType name="P"><operation name="Ask"><input message="t:In"/><output message="t:Out"/></operation></portType>
<binding name="B" type="t:P"><soap:binding transport="http://schemas.xmlsoap.org/soap/http"/><operation name="Ask">
<input><soap:body use="literal"/></input><output><soap:body use="literal"/></output></operation></binding>
</definitions>"""
RPC = re.sub('name="p" element="[^"]*"', 'name="done" type="xs:boolean"', WSDL).replace(
    "<soap:binding ", '<soap:binding style="rpc" '
)
FILES = {
    "contracts/bank.wsdl": WSDL,
    "contracts/rpc.wsdl": RPC,
    "contracts/encoded.wsdl": RPC.replace('"literal"', '"encoded" namespace="urn:t"'),
    "contracts/r@1.xsd": re.sub(r'<xs:element name="Ask">.*?</xs:element>', "", SCHEMA, count=1, flags=re.DOTALL),
    "contracts/row@1.toml": '[field]\npaid = { type = "boolean" }\nname = { type = "text" }\n',
}
BEGIN = '<R xmlns="urn:t" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" test="0">'
BEGIN += "<Ok>false</Ok><Word>no</Word><Digit>0</Digit>"
LINE = '<Line gift="false"><Sku>a</Sku><Free>false</Free></Line>'
DOCUMENTS = [
    f"{BEGIN}</R>",
    f'{BEGIN}<Maybe xsi:nil="true"/><Flag>0</Flag><Signed>false</Signed><Line><Sku>a</Sku><Free>0</Free></Line></R>',
    f'{BEGIN}<Maybe>false</Maybe><Flag>0</Flag><Flag>false</Flag><Signed by="a">0</Signed>{LINE}{LINE}</R>',
]


def config_of(steps: str, more: str = "", source: str = 'memory = "r"', to: str = '"out"', bank: str = "bank") -> str:
    return f"""esb = 2
defaults = {{ owner = "tests@example.org" }}
[route.r]
from = {{ {source} }}
do = [{steps}]
to = [{to}]
[target.out]
memory = "out"
[target.bank]
soap = "contracts/{bank}.wsdl"
operation = "Ask"
url = "http://127.0.0.1:9/"
only_reads = true
{more}
"""
