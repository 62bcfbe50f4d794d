"""Decides by the status lines of gpg whether its output may be used. The exit code is not enough: it is 0 for a body
that is not signed or not encrypted, and for a signature by a revoked key."""

from collections.abc import Collection
from typing import Final

from esb_plugins.steps.pgp.gnupg import GpgFault, Report
from esb_plugins.steps.pgp.packets import SEVERAL

from esb import MessageError

_BAD_PASSPHRASE: Final = {11, 177}
"""The numbers of gpg's errors for a wrong and for a missing passphrase."""
_HIDDEN: Final = ["NO_SECKEY", "0000000000000000"]
_DAMAGE: Final = ("NODATA", "UNEXPECTED", "BADARMOR", "BADMDC", "DECRYPTION_FAILED", "ERROR", "FAILURE")
_REFUSED_SIGNATURES: Final = frozendict(
    BADSIG="the signature by the key {} does not fit the content",
    REVKEYSIG="it is signed by the key {}, which is revoked",
    EXPKEYSIG="it is signed by the key {}, which has ended. Get the sender's new key",
    EXPSIG="the signature by the key {} has ended",
)


def check_passphrase(report: Report, secret: str) -> None:
    """Raises GpgFault when a private key could not be unlocked."""
    numbers = {int(line[1]) & 0xFFFF for line in report.lines("ERROR", "FAILURE") if line[1:] and line[1].isdecimal()}
    if report.code and (numbers & _BAD_PASSPHRASE or report.lines("BAD_PASSPHRASE", "MISSING_PASSPHRASE")):
        raise GpgFault(f"the passphrase of {secret} is wrong or missing")


def check_decrypted(report: Report, secret: str) -> None:
    """Raises MessageError unless the whole content was encrypted for our key, and GpgFault when that does not work."""
    keywords = [line[0] for line in report.status]
    if "DECRYPTION_KEY" not in keywords:
        check_passphrase(report, secret)
        receivers = [line[0] for line in report.lines("ENC_TO")]
        if receivers and len(report.lines("NO_SECKEY")) < len(receivers):
            raise GpgFault(f"the key in {secret} cannot decrypt: {report.error}")
        if receivers:
            raise unreadable(f"it is encrypted for the key {', '.join(receivers[:5])}, not for {secret}")
        if "PLAINTEXT" in keywords or "NEED_PASSPHRASE_SYM" in keywords:
            raise unreadable("it is not encrypted for a key. A body that is only signed needs pgp_verify")
    elif any(line[:1] == ["nomdc_with_legacy_cipher"] for line in report.lines("ERROR")) or any(
        line[:1] == ["0"] and line[2:3] in ([], ["0"]) for line in report.lines("DECRYPTION_INFO")
    ):
        raise unreadable("it has no integrity protection. Ask the sender to switch on MDC")
    check_whole(report)
    if [word for word in keywords if word in ("BEGIN_DECRYPTION", "PLAINTEXT", "DECRYPTION_OKAY")] != [
        "BEGIN_DECRYPTION",
        "PLAINTEXT",
        "DECRYPTION_OKAY",
    ]:
        raise unreadable("a part of it is not encrypted")


def check_whole(report: Report) -> None:
    """Raises MessageError unless gpg has read exactly one message to its end."""
    contents = len(report.lines("PLAINTEXT"))
    if report.lines("NODATA") and not report.lines("PLAINTEXT", "ENC_TO"):
        raise unreadable("it is not an OpenPGP message")
    if contents > 1 or len(report.lines("BEGIN_DECRYPTION")) > 1:
        raise unreadable(SEVERAL)
    # gpg also ends with an error after an unknown signature, and after trying our key for another hidden receiver.
    is_explained = report.code == 0 or report.lines("ERRSIG", *_REFUSED_SIGNATURES) or _HIDDEN in report.status
    damage = [line for line in report.lines(*_DAMAGE) if "gpg-exit" not in line]  # newer gpg repeats its exit code so
    if not contents or not is_explained or (damage and not report.lines("BADSIG")):
        raise unreadable(f"it is damaged or cut off: {report.error}")


def check_detached(report: Report) -> None:
    """Raises MessageError unless gpg has checked a separate signature. A signed message has its own content."""
    if report.lines("PLAINTEXT", "ENC_TO", "NODATA", "UNEXPECTED") or not report.lines("NEWSIG", "ERRSIG"):
        raise untrusted("its separate signature is damaged, or is no detached OpenPGP signature")


def check_signed(report: Report, fingerprints: Collection[str], secret: str) -> None:
    """Raises MessageError unless one of these primary keys, or a subkey of it, has made a valid signature."""
    is_good = False
    others = []
    for keyword, *words in report.status:
        if keyword == "VALIDSIG" and is_good and words[-1] in fingerprints and not report.lines("BADSIG"):
            return
        if keyword in ("GOODSIG", "ERRSIG"):
            others.append(words[0])
        if keyword in ("GOODSIG", "NEWSIG", "VALIDSIG"):
            is_good = keyword == "GOODSIG"
    for keyword, text in _REFUSED_SIGNATURES.items():
        if found := report.lines(keyword):
            raise untrusted(text.format(found[0][0]))
    if any(line[5:6] != ["9"] for line in report.lines("ERRSIG")):  # 9: the key is unknown
        raise untrusted(f"its signature cannot be checked: {report.error}")
    if others:
        raise untrusted(f"it is signed by the key {', '.join(others[:5])}, not by {secret}")
    raise untrusted(f"it is not signed, but needs a signature by {secret}")


def unreadable(reason: str) -> MessageError:
    """Returns the error M860, for a body that cannot be read as OpenPGP."""
    return MessageError(f"the body cannot be read as OpenPGP: {reason}", code="M860", place="body")


def untrusted(reason: str) -> MessageError:
    """Returns the error M861, for a body whose signature is missing or not accepted."""
    return MessageError(f"the body is refused: {reason}", code="M861", place="body")
