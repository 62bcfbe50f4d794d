"""Texts with separators that are meant as a whole field."""

import pytest
from support.shapes import after, hl7, message_of, set_step, value_of


@pytest.mark.parametrize(
    ("expression", "written"),
    [
        ('hl7Field("A^B&C~D\\\\S\\\\E")', "A^B&C~D\\S\\E"),
        ('hl7Field(hl7(body, "PID-5"))', "DOE^JANE"),
        ('hl7Field(hl7(body, "PID-5[*]"))', "DOE^JANE~ROE"),
        ('hl7Field("A|B")', "A\\F\\B"),
        ('"A^B"', "A\\S\\B"),
    ],
)
def test_hl7_field_takes_a_text_apart(expression: str, written: str) -> None:
    assert after(set_step({"body.PID.6": expression}), hl7("PID|||||DOE^JANE~ROE")) == hl7(
        f"PID|||||DOE^JANE~ROE|{written}"
    )


def test_the_type_of_a_message_is_never_one_text() -> None:
    changed = after(set_step({"body.MSH.9": '"ADT^" + "A08"'}), hl7())
    assert changed == hl7().replace("A01", "A08")
    assert value_of("body.MSH.9.2", changed) == "A08"


def test_the_type_of_a_mapped_message_is_never_one_text() -> None:
    assert b"|ADT^A08" in message_of(hl7()).codec.encode({"MSH": {"9": "ADT^A08"}})
