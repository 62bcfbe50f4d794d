"""EDI files of other projects: right counts are accepted, wrong ones are named, and nothing changes on the way."""

import json
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats.edi.ack_results import ack_result
from esb_plugins.formats.edi.codec import EdiCodec
from esb_plugins.formats.edi.options import EdifactOptions, X12Options
from esb_plugins.formats.edi.paths import find_loops, find_number, find_text, segments_before
from lxml import etree

from esb import DecodeError

pytestmark = pytest.mark.corpus
ALL = ("count", "reference", "end")
SOUND = {
    "invoice1.edi", "invoice_with_colon_at_end.edi", "wikipedia_en.edi", "x12_277CA_accepted.txt", "x12_277CA_rejected.txt",
}  # fmt: skip
"""The other files have a wrong count, a wrong reference, or no foot."""
UNREADABLE = {
    "patient3.edi": "is utf-8, and cp1252 is declared",
    "x12_no_isa_line.txt": "begins with ISA",
    "x12_bad_segment_identifier.txt": "is not the tag",
}


def cases(corpora: Path, name: str) -> list[list[Path]]:
    lines = map(json.loads, (corpora / "manifest.jsonl").read_text().splitlines())
    return [[corpora / file for file in case["files"]] for case in lines if case["corpus"] == name]


def trimmed(value: Any) -> Any:
    """A segment or an element without what is empty at its end."""
    if not isinstance(value, list):
        return value
    items = [trimmed(item) for item in value]
    while items and not items[-1]:
        items.pop()
    return items[0] if len(items) == 1 else items or ""


@pytest.mark.parametrize(
    ("name", "kind", "count"), [("edifact-pydifact", EdifactOptions, 14), ("x12-imsweb", X12Options, 18)]
)
@pytest.mark.slow
def test_each_file_is_read_without_loss_or_its_fault_is_named(corpora: Path, name: str, kind: Any, count: int) -> None:
    strict, lenient, files = EdiCodec(kind()), EdiCodec(kind(tolerate=ALL)), cases(corpora, name)
    assert len(files) == count
    for (file,) in files:
        body = file.read_bytes()
        if file.name in UNREADABLE:
            with pytest.raises(DecodeError, match=UNREADABLE[file.name]):
                lenient.decode(body)
            continue
        decoded = lenient.decode(body)
        assert (not decoded.tree["faults"]) == (file.name in SOUND), file
        assert lenient.encode(decoded.tree, decoded.memory) == body
        if len(body) > 100_000:
            continue
        if file.name not in SOUND:
            with pytest.raises(DecodeError) as caught:
                strict.decode(body)
            assert caught.value.code == "M730", file
        again = strict.decode(strict.encode(decoded.tree)).tree["messages"]
        for old, new in zip(decoded.tree["messages"], again, strict=True):
            assert trimmed(new["segments"]) == trimmed(old["segments"]), file
            assert {**new, "segments": 0} == {**old, "segments": 0, "faults": []}, file


def test_a_999_of_another_program_is_understood(corpora: Path) -> None:
    (file,) = corpora.glob("imsweb-x12/**/x12_999_accepted.txt")
    result = ack_result(EdiCodec(X12Options(tolerate=ALL)).decode(file.read_bytes()).tree)
    assert (result["state"], result["group"], result["messages"][0]["type"]) == ("accepted", "17456", "837")


def test_an_invoice_has_the_same_terms_as_its_twin_in_ubl(corpora: Path) -> None:
    triads = cases(corpora, "en16931-triad")
    assert len(triads) == 3
    for ubl, _, edifact, _ in triads:
        (invoice,) = EdiCodec(EdifactOptions(tolerate=("reference",))).decode(edifact.read_bytes()).tree["messages"]
        head, (totals,), root = segments_before(invoice, "LIN"), find_loops(invoice, "UNS"), etree.parse(ubl).getroot()
        terms = {
            "ID": find_text(head, "BGM.2.1"),
            "InvoiceTypeCode": find_text(head, "BGM.1.1"),
            "IssueDate": "{}{}{}{}-{}{}-{}{}".format(*find_text(head, "DTM[137].1.2")),
            "DocumentCurrencyCode": find_text(head, "CUX.1.2"),
            "AccountingSupplierParty//RegistrationName": find_text(head, "NAD[SE].4.1"),
            "AccountingCustomerParty//RegistrationName": find_text(head, "NAD[BY].4.1"),
            "InvoiceLine/InvoicedQuantity": find_number(invoice, "QTY[47].1.2"),
            "LegalMonetaryTotal/LineExtensionAmount": find_number(totals, "MOA[79].1.2"),
            "LegalMonetaryTotal/TaxExclusiveAmount": find_number(totals, "MOA[389].1.2"),
            "LegalMonetaryTotal/TaxInclusiveAmount": find_number(totals, "MOA[388].1.2"),
            "LegalMonetaryTotal/PayableAmount": find_number(totals, "MOA[9].1.2"),
        }
        if edifact.name == "EDIFACT_EXAMPLE7.TXT":  # its twin in CII has this date too, that in UBL another
            assert terms.pop("IssueDate") == "2013-05-13"
        for path, value in terms.items():
            text = root.findtext("/".join(step and "{*}" + step for step in path.split("/")))
            assert value == (Decimal(text) if isinstance(value, Decimal) else text), (edifact.name, path)
        assert len(find_loops(invoice, "LIN", "UNS")) == len(root.findall("{*}InvoiceLine"))
