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


@pytest.mark.parametrize(
    ("component", "code", "setting"),
    [
        ("target.mail", "D413", "target.mail"),
        ("connection.mail", "D413", "connection.mail"),
        ("route.prices.2", "D446", "route.prices.from"),
        ("route.inbox", "D440", "route.inbox.from"),
    ],
)
def test_a_failure_that_a_setting_can_end_links_to_the_settings(component: str, code: str, setting: str) -> None:
    [remedy] = list_code_remedies(component, code)
    assert (remedy["setting"], remedy["command"]) == (setting, "")


def test_a_part_without_a_section_has_no_link() -> None:
    assert list_code_remedies("broker", "D413") == []


def test_another_failure_has_no_remedy_by_its_code() -> None:
    assert list_code_remedies("target.bank", "D411") == []
