"""Fixtures of the tests on a real broker."""

import pytest


@pytest.fixture(autouse=True)
def patient_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine a start would go on without the broker, and warn of it."""
    monkeypatch.setattr("esb.features.cluster.rabbitmq.broker.START_TIMEOUT_S", 60.0)
