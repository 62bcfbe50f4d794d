"""A number after a dot is the name of a field."""

from support.expression_scope import error, value


def test_a_number_after_a_dot_is_a_name() -> None:
    body = {"PID": {"5": {"1": "DOE"}}, "OBX": [{"5": "4"}]}
    assert value("body.PID.5.1.lowerAscii() + body.OBX[0].5 + (body.PID).?5.1.value()", body=body) == "doe4DOE"
    assert str(error("body.PID.5.2", body=body)).startswith("body.PID.5.2 is missing")


def test_a_fraction_stays_a_number() -> None:
    assert value("[.5, 1.5, 1.0+.5, true?.5:.25]") == [0.5, 1.5, 1.5, 0.5]


def test_outside_of_hl7_a_number_does_not_reach_into_a_list_or_a_text() -> None:
    assert "or body.items[0].1 for the first" in str(error("body.items.1", body={"items": ["a", "b"]}))
    assert error("body.name.1", body={"name": "a"}).code == "M254"
