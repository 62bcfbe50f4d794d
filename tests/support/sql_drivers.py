"""The databases of the tests for lists, each by its own driver and through ODBC."""

from pathlib import Path

import pytest
from support.servers.databases import Server, by_odbc, sqlite_file

ODBC_MARKS = {
    "postgresql+odbc": [pytest.mark.postgres, pytest.mark.psqlodbc],
    "mariadb+odbc": [pytest.mark.mariadb, pytest.mark.maodbc],
    "sqlite+odbc": [pytest.mark.odbc],
}
OWN_MARKS = {"postgresql": [pytest.mark.postgres], "mariadb": [pytest.mark.mariadb], "sqlite": []}
MARKS = OWN_MARKS | {name: [*marks, pytest.mark.soak] for name, marks in ODBC_MARKS.items()}
"""CI has its sample of ODBC in `test_odbc_jobs.py`."""


def chosen_database(request: pytest.FixtureRequest, folder: Path) -> Server:
    """The database that the parameter of a fixture names. The module has the fixtures of the servers."""
    name, _, odbc = getattr(request, "param", "sqlite").partition("+")
    server = sqlite_file(folder / "shop.db") if name == "sqlite" else request.getfixturevalue(name)
    return by_odbc(server) if odbc else server
