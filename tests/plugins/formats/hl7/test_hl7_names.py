"""The names of fields and components."""

import hl7apy
import pytest
from esb_plugins.formats.hl7.names import names_in, number_of


def test_every_field_and_component_of_2_5_1_has_a_name() -> None:
    for segment, (_, fields) in hl7apy.load_library("2.5.1").SEGMENTS.items():
        if len(segment) == 3:
            assert set(names_in((segment,)).values()) == set(range(1, len(fields) + 1)), segment
            for number, field in enumerate(fields, 1):
                count = len(field[1][1] or ())
                assert set(names_in((segment, str(number))).values()) == set(range(1, count + 1)), field[0]


@pytest.mark.parametrize(
    ("owner", "name", "number"),
    [
        ("IN1", "set_id", 1),
        ("IN1", "insureds_date_of_birth", 18),
        ("IN1", "insured_s_date_of_birth", 18),
        ("RXA.5", "text", 2),
        ("PID", "ssn_number", 19),
        ("PID", "ssn_number_patient", 19),
        ("PID.5", "second_names", 3),
        ("PID.5.1", "surname", 1),
        ("PID.11.1", "street_name", 2),
        ("GT1.3", "suffix", 4),
        ("OBX", "performing_organization_name", 23),
        ("PRT", "participation_person", 5),
        ("ZPI", "set_id", None),
        ("PID.99", "text", None),
        ("PID.8.1", "text", None),
    ],
)
def test_a_name_gives_its_number(owner: str, name: str, number: int | None) -> None:
    assert number_of(tuple(owner.split(".")), name) == number
