"""The code of a failure decides on its remedy."""

import pytest

from esb.admin.monitoring.code_remedies import list_code_remedies


@pytest.mark.parametrize(
    ("component", "setting"),
    [
        ("target.bank", "target.bank.host_key"),
        ("route.statements.2", "route.statements.from.host_key"),
        ("connection.bank", "connection.bank.host_key"),
    ],
)
def test_an_unknown_host_key_leads_to_its_setting(component: str, setting: str) -> None:
    assert [remedy["setting"] for remedy in list_code_remedies(component, "D474")] == [setting]


def test_another_failure_has_no_remedy_by_its_code() -> None:
    assert list_code_remedies("target.bank", "D411") == []
