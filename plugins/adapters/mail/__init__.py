"""E-mail: the target `smtp`, and the sources `smtp` and `imap`. Read in this order:

- `options` has the options of all three.
- `compose` makes a mail of a delivery, and `smtp_target` sends it.
- `smtp_source` receives mail on a port. `imap_source` fetches it from a folder, through `mailbox`.
- `extract` makes messages of a received mail. `inventory` finds the parts of the mail for it, with `mime`, `headers`
  and `tnef`.

The modules for SMTP need an extra, and load late.
"""

from contextlib import AbstractAsyncContextManager
from typing import Any, Final

from esb_plugins.adapters.mail import imap_source, peers
from esb_plugins.adapters.mail.options import ImapSource, SmtpSource, SmtpTarget
from esb_plugins.adapters.mail.shown_mail import list_receivers, mail_builder
from esb_plugins.file_kit.unpacking import file_fields
lazy from esb_plugins.adapters.mail import smtp_source, smtp_target

from esb import Component, Context, Location, Sample, Source, Target, hook


def open_smtp_target(options: SmtpTarget, context: Context) -> AbstractAsyncContextManager[Target]:
    return smtp_target.open_target(options, context)


async def probe_smtp_target(options: SmtpTarget, context: Context) -> str:
    return await smtp_target.probe(options, context)


def open_smtp_source(options: SmtpSource, context: Context) -> AbstractAsyncContextManager[Source]:
    return smtp_source.open_source(options, context)


_SAMPLE_BODY: Final = b"order 4711"

SMTP_TARGET: Final = Component(
    kind="target",
    name="smtp",
    about="Sends each delivery as an e-mail",
    pooled=True,
    options=SmtpTarget,
    main="smtp",
    locations=lambda options: [Location(options.smtp)],
    takes_fields=lambda options: None if options.uses_body else (),
    responds=lambda options: "no",
    calls=lambda options, context: [options.server().remote],
    open=open_smtp_target,
    builds_request=lambda options: mail_builder,
    receivers=list_receivers,
    trusted=True,
    check=SmtpTarget.check,
    check_files=SmtpTarget.check_files,
    warnings=SmtpTarget.warnings,
    probe=probe_smtp_target,
    needs={"aiosmtplib": "mail"},
    sample=Sample(
        body=_SAMPLE_BODY,
        media_type="text/plain",
        target_peer=peers.smtp_server,
        moves=("yes", "no", "later", "silence", "close", "late"),
    ),
    example='[target.sales]\nsmtp = "smtp://mail.example.org:587"\nfrom = "esb@example.org"\n'
    'to = "sales@example.org"\nsubject = "A new order"',
)


def _mail_fields(options: SmtpSource | ImapSource) -> list[str]:
    """Returns the names of the `source` fields that the messages of both mail sources have."""
    parts = () if options.take == "mail" else ("attachments", "left_out", "unreadable")
    return [*file_fields(options.unpack), *parts, "from", "to", "cc", "subject", "date", "message_id"]


SMTP_SOURCE: Final = Component(
    kind="source",
    name="smtp",
    about="Receives e-mail on a port, and confirms a mail when it is stored",
    options=SmtpSource,
    main="smtp",
    locations=lambda options: [Location(options.smtp)],
    source_fields=lambda options: [*_mail_fields(options), "mail_from", "recipients", "peer"],
    open=open_smtp_source,
    trusted=True,
    traits=lambda options: [] if options.user is None else ["guarded"],
    check=SmtpSource.check,
    exclusive_names=lambda options: options.port().exclusive_names(),
    needs={"aiosmtpd": "mail"},
    sample=Sample(body=_SAMPLE_BODY, source_peer=peers.smtp_client),
    source_id_lifetime=lambda options: 7 * 86400.0,  # mail servers give up after about five days
    example='from = { smtp = "127.0.0.1:2525", recipients = ["orders@example.org"], match = "*.csv" }',
)

IMAP_SOURCE: Final = Component(
    kind="source",
    name="imap",
    about="Fetches e-mail from a mailbox, and moves, marks or deletes each mail when it is stored",
    options=ImapSource,
    main="imap",
    source_fields=lambda options: [*_mail_fields(options), "folder", "uid"],
    calls=lambda options, context: [options.server().remote],
    open=imap_source.open_source,
    trusted=True,
    check=ImapSource.check,
    check_files=ImapSource.check_login,
    traits=lambda options: ["login", "polls", "runs at open"],
    exclusive_names=ImapSource.exclusive_names,
    probe=imap_source.probe,
    placement="one node",
    sample=Sample(body=_SAMPLE_BODY, source_peer=peers.imap_server),
    example="""
esb = 2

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
