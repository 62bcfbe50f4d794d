"""The mail of a delivery as traces, plans and tests show it: its texts without the encodings of MIME."""

import hashlib
from collections.abc import Callable
from email.utils import getaddresses
from typing import Final

import msgspec
from esb_plugins.adapters.mail.options import SmtpTarget

from esb import BuiltRequest, Context, Delivery

_SHOWN: Final = ("from_", "to", "cc", "bcc", "reply_to", "subject", "text", "html", "attachment")


def mail_builder(options: SmtpTarget, context: Context) -> Callable[[Delivery], BuiltRequest]:
    """Returns the function that shows the mail of a delivery as plain fields, without sending it.

    Further attachments are shown by their names, and compared by their content. Raises OptionError.
    """
    files = [hashlib.sha256(content).digest() for content in options.read_files(context).values()]

    def build(delivery: Delivery) -> BuiltRequest:
        values = delivery.values
        fields = {name.rstrip("_"): values[name] for name in _SHOWN if name in values}
        fields |= {name: values[f"headers.{name}"] for name in options.headers}
        names = [values.get(f"attachments.{at}.name", item.default_name) for at, item in enumerate(options.attachments)]
        if names:
            fields["attachments"] = ", ".join(names)
        texts = [name for name in ("text", "html") if name in values]
        main = texts[0] if texts and options.attachment is None else ""
        compared = msgspec.msgpack.encode((sorted(values.items()), files), enc_hook=str)
        return BuiltRequest(fields=fields, main=main, compared=compared)

    return build


def list_receivers(request: BuiltRequest) -> set[str]:
    """Returns the addresses in to, cc and bcc of a shown mail, in lower case and without display names.

    A field that cannot be parsed counts as one address.
    """
    fields = filter(None, map(request.fields.get, ("to", "cc", "bcc")))
    return {(address or field).lower() for field in fields for _, address in getaddresses([field])}
