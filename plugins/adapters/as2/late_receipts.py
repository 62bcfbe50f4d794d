"""Matches the receipts that a partner sends later, in a request of their own, with the documents that were sent.

The receipt may reach another worker or node than the one that has sent. So the wait for it has the MIC in each digest
that a partner may choose.
"""

from contextlib import nullcontext
from hashlib import sha256

from esb_plugins.adapters.as2.cms import HASHES
from esb_plugins.adapters.as2.layers import Signed
from esb_plugins.adapters.as2.mdn import Mdn, compute_mic
from esb_plugins.adapters.as2.options import As2Options

from esb import Acknowledgement, Awaited, Context, one_line

WRONG_MIC = "the receipt lacks the MIC of the document that was sent, so the partner may have other content"
MAX_REFUSAL_CHARS = 500
_REPEAT = "repeat"
"""The wait for a repeat has this proof besides its MICs."""


def list_awaited(options: As2Options, message_id: str, signed: Signed, is_repeat: bool) -> list[Awaited]:
    """Returns the wait for the receipt of a document, and the facts that prove it."""
    title = f"the AS2 message to {options.them}"
    facts = [compute_mic(signed, digest).hex() for digest in HASHES]
    if is_repeat:
        facts.append(_REPEAT)
    proofs = [Awaited(key=_key(options, message_id, fact), title=title, is_due=False) for fact in facts]
    return [Awaited(key=_key(options, message_id), title=title), *proofs]


async def refusing_partners(context: Context) -> set[tuple[str, str]]:
    """Returns `us` and `them` of the partners whose last late receipt to this process has refused every document."""
    partners: set[tuple[str, str]] = await context.shared("refusing AS2 partners", lambda: nullcontext(set()))
    return partners


async def record_receipt(options: As2Options, mdn: Mdn, context: Context) -> bool:
    """Ends the wait for a verified receipt, or records a refusal. Returns False if no such document was sent.

    Raises DeliveryError.
    """
    answer_id = sha256(repr(mdn).encode()).hexdigest()[:16]
    title = f"the receipt of {options.them} for {one_line(mdn.message_id, 200)}"

    async def is_awaited(*facts: str, refusal: str = "") -> bool:
        answer = Acknowledgement(id=answer_id, key=_key(options, mdn.message_id, *facts), title=title, refusal=refusal)
        return not await context.record_acknowledgements([answer])

    is_repeat = mdn.is_duplicate and await is_awaited(_REPEAT)
    refusal = ""
    if mdn.refuses(is_repeat=is_repeat):
        refusal = one_line(" ".join([f"{mdn.summary}.", *mdn.text.split()]), MAX_REFUSAL_CHARS)
    elif mdn.needs_mic and not await is_awaited(mdn.mic.hex()):
        refusal = WRONG_MIC
    is_known = await is_awaited(refusal=refusal)
    if is_known and mdn.advice:
        (await refusing_partners(context)).add((options.us, options.them))
    return is_known


def _key(options: As2Options, *parts: str) -> str:
    return sha256(repr(("as2", options.us, options.them, *parts)).encode()).hexdigest()[:32]
