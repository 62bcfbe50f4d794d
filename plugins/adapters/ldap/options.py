"""The options of the target `ldap`, and their check."""

import re
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from esb import FilterTemplate, OptionError, Remote, Secret, Tls

_ATTRIBUTE: Final = re.compile(r"[A-Za-z][A-Za-z0-9-]*(;binary)?")


class LdapOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the target `ldap`.

    `attributes` have one value or none, `lists` any number. `rows` is "one", or the limit of a list of entries.
    """

    ldap: str
    base: str
    filter: FilterTemplate
    attributes: tuple[str, ...] = ()
    lists: tuple[str, ...] = ()
    binary: tuple[str, ...] = ()
    rows: Literal["one"] | Annotated[int, Meta(ge=1)] = 1000
    scope: Literal["sub", "one", "base"] = "sub"
    user: str | None = None
    password: Secret | None = None
    tls: Tls = Tls()


def check_options(options: LdapOptions) -> None:
    """Raises OptionError for invalid options, without connecting."""
    if not options.ldap.startswith(("ldap://", "ldaps://")) or not Remote.of_url(options.ldap).host:
        raise OptionError("ldap", "this is not the address of a directory", 'write "ldaps://dc1.example.org"')
    if (options.user is None) != (options.password is None):
        raise OptionError("user", "user and password go together", "write both, or neither")
    if not (options.filter.startswith("(") and options.filter.endswith(")")):
        raise OptionError("filter", "the filter needs parentheses around it", 'write for example "(mail={body})"')
    names = [name.lower() for name in (*options.attributes, *options.lists)]
    for key, given in (("attributes", options.attributes), ("lists", options.lists)):
        for name in given:
            if not _ATTRIBUTE.fullmatch(name) or name.lower() == "dn":
                raise OptionError(
                    key,
                    f'"{name}" is not the name of an attribute',
                    'write a name such as "mail". Each entry has dn already',
                )
            if names.count(name.lower()) > 1:
                raise OptionError(key, f"{name} is named twice", "write it in attributes or in lists, once")
    if unasked := [name for name in options.binary if name.lower() not in names]:
        raise OptionError("binary", f"{unasked[0]} is not asked for", "write it in attributes or lists too")
    options.tls.check(listens=False)
    if options.tls.server_name is not None:
        raise OptionError(
            "tls",
            "server_name is not supported: the certificate must have the host of the address",
            "leave server_name out",
        )
