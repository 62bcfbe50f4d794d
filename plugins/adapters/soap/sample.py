"""The service and the messages with which `esb plugin check` tries the source and the target."""

from __future__ import annotations

from typing import Final

BODY: Final = b'<PlaceOrder xmlns="urn:orders">A-1</PlaceOrder>'
OTHER_BODY: Final = b'<PlaceOrder xmlns="urn:orders">A-2</PlaceOrder>'
SECRET: Final = "sample-secret-7Qx2"
WSDL: Final = """\
<definitions xmlns="http://schemas.xmlsoap.org/wsdl/" xmlns:soap="http://schemas.xmlsoap.org/wsdl/soap/"
    xmlns:xs="http://www.w3.org/2001/XMLSchema" xmlns:o="urn:orders" targetNamespace="urn:orders">
  <types><xs:schema targetNamespace="urn:orders">
    <xs:element name="PlaceOrder" type="xs:string"/>
    <xs:element name="Placed"><xs:complexType/></xs:element>
  </xs:schema></types>
  <message name="Order"><part name="body" element="o:PlaceOrder"/></message>
  <message name="Placed"><part name="body" element="o:Placed"/></message>
  <portType name="Orders">
    <operation name="PlaceOrder"><input message="o:Order"/><output message="o:Placed"/></operation>
  </portType>
  <binding name="Orders" type="o:Orders">
    <soap:binding style="document" transport="http://schemas.xmlsoap.org/soap/http"/>
    <operation name="PlaceOrder">
      <input><soap:body use="literal"/></input><output><soap:body use="literal"/></output>
    </operation>
  </binding>
  <service name="Orders">
    <port name="Orders" binding="o:Orders"><soap:address location="http://127.0.0.1:9/orders"/></port>
  </service>
</definitions>
"""
