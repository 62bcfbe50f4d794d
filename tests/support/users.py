"""Users of each role for a configuration, and how a test signs in as one."""

import re
from typing import Any

from esb.config.credentials import ScryptCost, hash_key, hash_password

PASSWORD = "correct horse & battery"
RIGHTS = {"vera": ("viewer", False), "otto": ("operator", False), "paula": ("operator", True), "ada": ("admin", True)}
"""The role of each user, and whether the user sees payloads."""


def key_of(name: str) -> str:
    return f"{name}.{'k' * 43}"


def bearer(name: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {key_of(name)}"}


def user_section(name: str, role: str, payloads: bool = False, password: str = PASSWORD) -> str:
    """One `[user.NAME]` with a key, and a password hash that is quick to check."""
    return (
        f'\n[user.{name}]\nrole = "{role}"\npayloads = {str(payloads).lower()}\n'
        f'key_hash = "{hash_key(key_of(name))}"\npassword_hash = "{hash_password(password, ScryptCost(16, 1, 1))}"\n'
    )


SECTIONS = {name: user_section(name, *rights) for name, rights in RIGHTS.items()}
USERS = "".join(SECTIONS.values())


async def sign_in(session: Any, url: str, name: str) -> str:
    """Signs an HTTP client with a cookie jar in, and gives its CSRF token. `url` is "" for aiohttp's test client."""
    async with session.post(f"{url}/login", data={"user": name, "key": PASSWORD}) as response:
        assert response.history, f"{name} was not signed in: {response.status}"
        found = re.search(r'name="csrf" value="([^"]+)"', await response.text())
    assert found is not None
    return found[1]


def limited_user(name: str, rights: str, role: str = "") -> str:
    """A `[user.NAME]` with rights by route, which are the inside of the table `rights`."""
    section = user_section(name, role) + f"rights = {{ {rights} }}\n"
    return section.replace('role = ""\n', "")
