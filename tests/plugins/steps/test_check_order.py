"""A target's check orders XML with one whole validation, and its result does not depend on earlier messages."""

import random
from pathlib import Path
from unittest.mock import Mock

import pytest
from esb_plugins.steps.check import Check

from esb import Message, MessageError
from esb.config.contracts.contract import Contract
from esb.config.contracts.folder import ContractFolder
from esb.message.message import Headers

SCHEMA = """<schema xmlns="http://www.w3.org/2001/XMLSchema" targetNamespace="urn:r" elementFormDefault="qualified">
<element name="R"><complexType><sequence>
<element name="a" type="int" minOccurs="0" maxOccurs="unbounded"/><element name="b" minOccurs="0"/>
<any namespace="##local" processContents="skip" minOccurs="0"/>
</sequence></complexType></element></schema>"""
CHILDREN = ["<a>1</a>", "<a>1</a>" * 70, "<b/>", "<b/>", "<a>x</a>", '<a xmlns="">1</a>', "<c/>", "<", '<b xmlns=" "/>']


@pytest.fixture(params=["r@1", "r"])
def contract(tmp_path: Path, request: pytest.FixtureRequest) -> Contract:
    (tmp_path / "r@1.xsd").write_text(SCHEMA)
    (tmp_path / "r.toml").write_text("")
    return ContractFolder(tmp_path).get(request.param)


def outcome(check: Check, xml: str, *, is_changed: bool = True) -> object:
    body = xml.encode()
    message = Message(uid="u", route="r", accepted_at=1.0, body=body, raw=body, headers=Headers(), changed=is_changed)
    try:
        return check.apply(message)[0].body
    except MessageError as error:
        return error.code, str(error)


def test_a_check_that_has_ordered_a_message_agrees_with_a_new_one(contract: Contract) -> None:
    chance = random.Random(1)
    used = Check(contract, target="target t")
    for _ in range(100):
        start = chance.choice(["<R>", '<R xmlns="urn:r">', '<R xmlns="urn:r">', '<!DOCTYPE R [<!ENTITY e "1">]><R>'])
        xml = start + "".join(chance.choices(CHILDREN, k=chance.randrange(3))) + "</R>"
        is_changed = chance.random() < 0.8
        wanted = outcome(Check(contract, target="target t"), xml, is_changed=is_changed)
        outcome(used, "<R/>")
        assert outcome(used, xml, is_changed=is_changed) == wanted


@pytest.mark.parametrize("xml", ["<R><a>1</a><b/></R>", '<R xmlns="urn:r"><b/><a>1</a></R>'])
def test_each_further_message_is_validated_once(contract: Contract, xml: str, monkeypatch: pytest.MonkeyPatch) -> None:
    check = Check(contract, target="target t")
    outcome(check, xml)
    validate = Mock(wraps=contract.check)
    monkeypatch.setattr(contract, "check", validate)
    assert outcome(check, xml) == b'<R xmlns="urn:r"><a>1</a><b/></R>'
    assert validate.call_count == 1
