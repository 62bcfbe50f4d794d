"""Matches the receipts that a partner sends later, in a request of their own, with the documents that were sent.

The receipt may reach another worker or node than the one that has sent. So the wait for it has the MIC in each digest
that a partner may choose.
"""

from __future__ import annotations

from hashlib import sha256

from esb_plugins.adapters.as2.cms import HASHES
from esb_plugins.adapters.as2.layers import Signed
from esb_plugins.adapters.as2.mdn import Mdn, compute_mic
from esb_plugins.adapters.as2.options import As2Options

from esb import Acknowledgement, Awaited, Context, one_line

WRONG_MIC = "the receipt lacks the MIC of the document that was sent, so the partner may have other content"


def list_awaited(options: As2Options, message_id: str, signed: Signed) -> list[Awaited]:
    """Returns the wait for the receipt of a document, and the MICs that prove it."""
    title = f"the AS2 message to {options.them}"
    mics = [compute_mic(signed, digest) for digest in HASHES]
    proofs = [Awaited(key=_key(options, message_id, mic.hex()), title=title, is_due=False) for mic in mics]
    return [Awaited(key=_key(options, message_id), title=title), *proofs]


async def record_receipt(options: As2Options, mdn: Mdn, context: Context) -> bool:
    """Ends the wait for a verified receipt, or records a refusal. Returns False if no such document was sent.

    Raises DeliveryError.
    """
    answer_id = sha256(repr(mdn).encode()).hexdigest()[:16]
    title = f"the receipt of {options.them} for {one_line(mdn.message_id, 200)}"
    refusal = "" if mdn.is_processed else f"the receipt says {mdn.reason}"
    if mdn.is_processed:
        proof = Acknowledgement(id=answer_id, key=_key(options, mdn.message_id, mdn.mic.hex()), title=title)
        is_unknown = await context.record_acknowledgements([proof])
        refusal = WRONG_MIC if is_unknown else ""
    answer = Acknowledgement(id=answer_id, key=_key(options, mdn.message_id), title=title, refusal=refusal)
    return not await context.record_acknowledgements([answer])


def _key(options: As2Options, *parts: str) -> str:
    return sha256(repr(("as2", options.us, options.them, *parts)).encode()).hexdigest()[:32]
