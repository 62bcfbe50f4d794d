"""Control numbers replace the references of envelopes, and no other byte."""

import pytest
from esb_plugins.formats.edi.control_numbers import insert_numbers, list_counters, remove_numbers
from esb_plugins.formats.edi.standards import EDIFACT, X12
from support.interchanges import group, x12

MESSAGE = "UNH+1+ORDERS:D:96A:UN'FTX+AAI+++UNCOUNTED?'UNZ?+1?+UNCOUNTED'UNT+3+1'"
EDIFACT_FORMS = {
    "plain": ("UNB+UNOC:3+A:14+B:14+260301:0930+{0}'", "UNZ+1+{0}'"),
    "released signs": ("UNB+UNOC:3+A?+?'+B??+260301:0930+{0}+PASS'", "UNZ+1+{0}'"),
    "partners named like the mark": ("UNB+UNOC:3+UNCOUNTED+UNCOUNTED+260301:0930+{0}++UNCOUNTED'", "UNZ+1+{0}'"),
    "advice and line ends": ("\ufeffUNA:+.? '\r\nUNB+UNOC:3+Ä+B+260301:0930+{0}'\r\n", "\r\nUNZ+1+{0}'\r\n\x1a"),
}


@pytest.mark.parametrize("form", EDIFACT_FORMS)
def test_only_the_references_change(form: str) -> None:
    head, foot = EDIFACT_FORMS[form]

    def body(reference: str) -> bytes:
        return (head + MESSAGE + foot).format(reference).encode()

    marked = remove_numbers(EDIFACT, body("A?+7"))
    assert marked == body("UNCOUNTED")
    assert len(list_counters(EDIFACT, marked)) == 1
    assert insert_numbers(EDIFACT, marked, [12]) == body("12")


def test_groups_of_edifact_have_a_counter_of_their_own() -> None:
    text = "UNB+UNOC:3+A:14+B+260301:0930+{0}'UNG+ORDERS+C+D+260301:0930+{1}+UN'" + MESSAGE + "UNE+1+{1}'UNZ+1+{0}'"
    marked = remove_numbers(EDIFACT, text.format(7, 8).encode())
    assert list_counters(EDIFACT, marked) == ["edifact/A/B", "edifact/A/B/groups"]
    assert insert_numbers(EDIFACT, marked, [1, 2]) == text.format(1, 2).encode()


def test_a_head_that_ends_before_its_reference_gets_one() -> None:
    marked = remove_numbers(EDIFACT, b"UNB+UNOC:3+A+B'UNZ'")
    assert insert_numbers(EDIFACT, marked, [5]) == b"UNB+UNOC:3+A+B++5'UNZ++5'"


@pytest.mark.parametrize("signs", ["*~", "|\n", "^\\"])
def test_each_interchange_of_a_body_has_its_counters_and_only_isa13_has_leading_zeros(signs: str) -> None:
    def body(first: int, second: int) -> bytes:
        both = x12(*group("PO", first, "850"), number=first) + x12(
            *group("PO", second, "850"), sender="B", number=second
        )
        return both.translate(str.maketrans("*~", signs)).encode()

    marked = remove_numbers(X12, body(70, 80))
    assert list_counters(X12, marked)[::2] == ["x12/ZZ:SHOP/ZZ:MILL", "x12/ZZ:B/ZZ:MILL"]
    assert insert_numbers(X12, marked, [1, 1, 2, 2]) == body(1, 2)
