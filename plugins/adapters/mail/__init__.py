"""E-mail: the target `smtp`, and the sources `smtp` and `imap`.

options.py has the options of all three. compose.py makes a mail of a delivery, and smtp_target.py sends it. extract.py
makes messages of a mail, for smtp_source.py and imap_source.py. These modules are imported when a component is opened.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any, Final

from esb_plugins.adapters.mail.options import ImapSource, SmtpSource, SmtpTarget

from esb import Component, Sample, hook


def _deferred(module: str, function: str) -> Callable[..., Any]:
    """A function of this package whose module is imported at the first call."""
    return lambda *arguments: getattr(import_module(f"{__name__}.{module}"), function)(*arguments)


_SAMPLE_BODY: Final = b"order 4711"

SMTP_TARGET: Final = Component(
    kind="target",
    name="smtp",
    about="Sends each delivery as an e-mail",
    options=SmtpTarget,
    main="smtp",
    open=_deferred("smtp_target", "open_target"),
    check=SmtpTarget.check,
    probe=_deferred("smtp_target", "probe"),
    needs={"aiosmtplib": "mail"},
    sample=Sample(
        body=_SAMPLE_BODY,
        media_type="text/plain",
        target_peer=_deferred("stand_ins", "smtp_server"),
        moves=("yes", "no", "later", "silence", "close", "late"),
    ),
    example='[target.sales]\nsmtp = "smtp://mail.example.org:587"\nfrom = "esb@example.org"\n'
    'to = "sales@example.org"\nsubject = "A new order"',
)

SMTP_SOURCE: Final = Component(
    kind="source",
    name="smtp",
    about="Receives e-mail on a port, and confirms a mail when it is stored",
    options=SmtpSource,
    main="smtp",
    open=_deferred("smtp_source", "open_source"),
    check=SmtpSource.check,
    exclusive_names=lambda options: options.port().exclusive_names(),
    needs={"aiosmtpd": "mail"},
    sample=Sample(body=_SAMPLE_BODY, source_peer=_deferred("stand_ins", "smtp_client")),
    example='from = { smtp = "127.0.0.1:2525", recipients = ["orders@example.org"], match = "*.csv" }',
)

IMAP_SOURCE: Final = Component(
    kind="source",
    name="imap",
    about="Fetches e-mail from a mailbox, and puts a mail away when it is stored",
    options=ImapSource,
    main="imap",
    open=_deferred("imap_source", "open_source"),
    check=ImapSource.check,
    exclusive_names=ImapSource.exclusive_names,
    probe=_deferred("imap_source", "probe"),
    placement="one node",
    sample=Sample(body=_SAMPLE_BODY, source_peer=_deferred("stand_ins", "imap_server")),
    example="""
esb = 1

[defaults]
owner = "integration@example.org"

[secrets]
mail = "env:MAIL_PASSWORD"

[target.out]
memory = "out"

[route.orders]
from = { imap = "imaps://mail.example.org/INBOX", user = "orders", password = "secret:mail", match = "*.csv" }
to = ["out"]
""",
)


@hook
def esb_sources() -> list[Component[Any]]:
    return [IMAP_SOURCE, SMTP_SOURCE]


@hook
def esb_targets() -> list[Component[Any]]:
    return [SMTP_TARGET]
