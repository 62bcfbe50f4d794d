"""The examples of EN 16931, and changed ones, get the verdicts of its rules, which the package factur-x carries."""

import json
import re
import shutil
from decimal import Decimal
from pathlib import Path

import pytest
from support.paths import ROOT, e_invoice_standards

from esb.config.contracts.folder import ContractFolder
from esb.errors import Invalid, Problem
from esb.message.message import Headers, Message
from esb.testing.harness import open_harness

pytestmark = [pytest.mark.corpus, pytest.mark.slow]

EXAMPLES = {"ubl": "ubl/examples/ubl-tc434-example{}.xml", "cii": "cii/examples/CII_example{}.xml"}


@pytest.fixture(scope="module")
def rules(tmp_path_factory: pytest.TempPathFactory) -> ContractFolder:
    published = e_invoice_standards()
    folder = tmp_path_factory.mktemp("rules") / "contracts"
    folder.mkdir()
    shutil.copy(published / "ubl-2.1" / "EN16931-UBL-validation.xslt", folder / "ubl@1.xslt")
    shutil.copy(published / "facturx-en16931" / "FACTUR-X_EN16931.xslt", folder / "cii@1.xslt")
    shutil.copy(published / "facturx-en16931" / "FACTUR-X_EN16931_codedb.xml", folder)
    return ContractFolder(folder)


def example(corpora: Path, syntax: str, number: int) -> str:
    return (corpora / "EN16931" / EXAMPLES[syntax].format(number)).read_text()


def errors(rules: ContractFolder, syntax: str, text: str) -> list[Problem]:
    data = text.encode()
    message = Message(uid="", route="", accepted_at=0.0, body=data, raw=data, headers=Headers())
    return [problem for problem in rules.get(f"{syntax}@1").check(message) if problem.severity == "error"]


@pytest.mark.parametrize("number", [1, 4, 7])
@pytest.mark.parametrize("syntax", EXAMPLES)
def test_the_examples_are_valid(rules: ContractFolder, corpora: Path, syntax: str, number: int) -> None:
    assert errors(rules, syntax, example(corpora, syntax, number)) == []


@pytest.mark.parametrize("number", [1, 4, 7])
@pytest.mark.parametrize(
    ("syntax", "element", "value", "rule", "place"),
    [
        ("ubl", "cbc:PayableAmount", "1.00", "BR-CO-16", "body.Invoice.LegalMonetaryTotal"),
        ("ubl", "cbc:ID", "", "BR-02", "body.Invoice"),
        ("ubl", "cbc:InvoiceTypeCode", "999", "BR-CL-01", "body.Invoice.InvoiceTypeCode"),
        ("cii", "ram:DuePayableAmount", "1.00", "BR-CO-16", "HeaderMonetarySummation"),
        ("cii", "ram:TypeCode", "999", "ram:TypeCode", "body.CrossIndustryInvoice.ExchangedDocument.TypeCode"),
    ],
)
def test_a_changed_example_breaks_its_rule(
    rules: ContractFolder, corpora: Path, number: int, syntax: str, element: str, value: str, rule: str, place: str
) -> None:
    changed = re.sub(rf"(<{element}\b[^>]*>)[^<]*", rf"\g<1>{value}", example(corpora, syntax, number), count=1)
    [found] = errors(rules, syntax, changed)
    assert rule in found.message and found.place.endswith(place) and found.line


@pytest.mark.parametrize(("syntax", "other"), [("ubl", "cii"), ("cii", "ubl")])
def test_an_invoice_in_the_other_syntax_is_not_valid(
    rules: ContractFolder, corpora: Path, syntax: str, other: str
) -> None:
    assert errors(rules, syntax, example(corpora, other, 1))


async def test_the_job_of_the_manual_books_the_examples_by_the_published_rules(
    rules: ContractFolder, corpora: Path
) -> None:
    page = (ROOT / "docs" / "tasks" / "jobs" / "e-invoice.md").read_text()
    shown = dict(re.findall(r"`(\S+)`:\n\n```\w+\n(.*?)```", page, re.DOTALL))
    files = {name: shown[name] for name in ("maps/booking.xsl", "contracts/ubl@1.xsd")}
    published = e_invoice_standards()
    files |= {
        f"contracts/{file.relative_to(published)}": file.read_text() for file in published.glob("ubl-2.1/*/*.xsd")
    }
    files["contracts/en16931@1.xslt"] = (rules.folder / "ubl@1.xslt").read_text()
    async with open_harness(shown["routes.toml"], files=files) as bus:
        for number in (1, 4, 7):
            await bus.send("invoices", invoice := example(corpora, "ubl", number))
            await bus.settled()
            booked = sum(Decimal(rate["net"]) for rate in json.loads(bus.targets["ledger"].bodies[-1])["rates"])
            assert booked == Decimal(re.findall(r"<cbc:LineExtensionAmount[^>]*>([^<]*)", invoice)[0])
        with pytest.raises(Invalid, match="BR-CO-16"):
            await bus.send("invoices", re.sub(r"(<cbc:PayableAmount[^>]*>)", r"\g<1>1", invoice))
