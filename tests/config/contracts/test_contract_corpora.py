"""Contracts against documents of other people's making: UBL and ISO 20022."""

import json
from pathlib import Path

import pytest
from lxml import etree
from support.contract_messages import message

from esb.config.contracts.folder import ContractFolder

pytestmark = pytest.mark.slow

XSD = """<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema"{space}>
<xs:element name="{name}"><xs:complexType><xs:sequence>
<xs:any namespace="##any" processContents="skip" minOccurs="0" maxOccurs="unbounded"/>
</xs:sequence><xs:anyAttribute processContents="skip"/></xs:complexType></xs:element></xs:schema>"""
"""A contract of the kind that a route tells documents apart by: this root, whatever is in it."""


@pytest.mark.corpus
def test_documents_of_ubl_and_iso_20022_keep_the_contract_of_their_root_and_no_other(
    corpora: Path, tmp_path: Path
) -> None:
    cases = [json.loads(line) for line in (corpora / "manifest.jsonl").read_text().splitlines()]
    files = [corpora / case["files"][0] for case in cases if case["corpus"] in ("ubl", "camt", "iso20022")]
    roots: dict[tuple[str, str], str] = {}
    bodies = []
    for file in files:
        data = file.read_bytes()
        root = etree.QName(etree.fromstring(data))
        key = f' targetNamespace="{root.namespace}"' if root.namespace else "", root.localname
        if key not in roots:
            roots[key] = f"kind{len(roots)}@1"
            (tmp_path / f"{roots[key]}.xsd").write_text(XSD.format(space=key[0], name=key[1]))
        bodies.append((file.name, data, roots[key]))
    contracts = ContractFolder(tmp_path)
    wrong = [
        (name, contract)
        for name, data, own in bodies
        for contract in roots.values()
        if (contracts.get(contract).check(message(data)) == []) is not (contract == own)
    ]
    assert wrong == []
    assert len(bodies) > 80
    assert len(roots) > 10
