"""Units are required: a bare number would be read as seconds by one and as minutes by another."""

import pytest
from support.small_configs import BEGIN, lint_messages


@pytest.mark.parametrize(
    ("step", "right"),
    [
        ("delay = 10", 'write "10s"'),
        ("expire = 10", 'write "10s"'),
        ("sample = 10", 'write "10%"'),
        ('tap = "erp", sample = 1', 'write "1%"'),
        ('tap = "epr"', 'did you mean "erp"?'),
        ('tap = "erp", mask = true', "the body has not been read"),
    ],
)
def test_a_wrong_option_of_a_step_is_reported_with_the_right_form(step: str, right: str) -> None:
    text = f'{BEGIN}[route.r]\nfrom = {{ memory = "in" }}\ndo = [{{ {step} }}]\nto = ["erp"]\n'
    assert any(right in line for line in lint_messages(text)), lint_messages(text)
