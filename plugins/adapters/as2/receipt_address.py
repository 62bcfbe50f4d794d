"""Finds the URL to which a partner is asked to send its receipts."""

from esb_plugins.adapters.as2.options import As2Target

from esb import Context, OptionError

_ANY_ADDRESS = ("", "0.0.0.0", "[::]")


def find_receipt_url(options: As2Target, context: Context) -> str:
    """Returns the URL for late receipts, or "" if they come in the response.

    Raises OptionError if no source would take them, or its listener does not show how it is reached.
    """
    if options.mdn == "sync":
        return ""
    sources = [source for source in context.siblings() if (source.us, source.them) == (options.us, options.them)]
    if not sources:
        hint = 'add a route from the same connection, or write mdn = "sync"'
        raise OptionError("mdn", f"no source as2 takes the receipts of {options.them}", hint)
    if options.mdn != "async":
        return options.mdn
    listener = context.listener(sources[0].listener)
    if listener.bind.startswith("unix:") or listener.bind.rpartition(":")[0] in _ANY_ADDRESS:
        hint = f'write the URL at which the partner reaches you: mdn = "https://edi.example.org{sources[0].path}"'
        raise OptionError("mdn", f'"{listener.bind}" is no address that a partner can call', hint)
    scheme = "http" if listener.tls is None else "https"
    return f"{scheme}://{listener.bind}{sources[0].path}"
