"""The target `ldap`: searches a directory, and responds with its entries. Begin with search.py."""

from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from esb_plugins.adapters.ldap.options import LdapOptions, check_options
from esb_plugins.adapters.ldap.search import DirectorySearch

from esb import Component, Context, Reach, Remote, hook


def _open(options: LdapOptions, context: Context) -> AbstractAsyncContextManager[DirectorySearch]:
    return nullcontext(DirectorySearch(options, context))


def _calls(options: LdapOptions, context: Context) -> list[Remote]:
    server = Remote.of_url(options.ldap)
    return [Remote(server.host, server.port, is_encrypted=True)]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="target",
            name="ldap",
            about="Searches an LDAP directory, for the step enrich or a waiting sender",
            options=LdapOptions,
            main="ldap",
            open=_open,
            check=check_options,
            probe=lambda options, context: DirectorySearch(options, context).probe(),
            needs={"ldap3": "ldap"},
            reach=Reach.nothing,
            calls=_calls,
            traits=lambda options: ["reads"],
            takes_fields=lambda options: (),
            responds=lambda options: "yes",
            trusted=True,
            concurrency=4,
            idempotent="yes",
            example="""
[target.people]
ldap = "ldaps://dc1.example.org"
base = "dc=example,dc=org"
user = "esb@example.org"
password = "secret:directory"
filter = "(mail={body})"
attributes = ["displayName", "department"]
lists = ["memberOf"]
rows = "one"
""",
        )
    ]
