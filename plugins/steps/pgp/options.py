"""The options of the OpenPGP steps. A secret has one key or several, as `gpg --armor` exports them."""

from esb_plugins.steps.pgp.keyring import KeyUse
from msgspec import Struct

from esb import Expression, OptionError, Secret, Size


class DecryptOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `pgp_decrypt`.

    `key` is our private key, `signed_by` the public key of the sender. `unsigned`: no signature is checked.
    """

    key: Secret
    passphrase: Secret | None = None
    signed_by: Secret | None = None
    unsigned: bool = False
    max_size: Size | None = None
    drop_unsigned: bool = False


class VerifyOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `pgp_verify`.

    `key` is the public key of the sender. `signature` gives a separate signature of the body. `drop_unsigned`: text
    around the armor, and blanks at the line ends of a clear text, are no fault.
    """

    key: Secret
    max_size: Size | None = None
    drop_unsigned: bool = False
    signature: Expression | None = None


class EncryptOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `pgp_encrypt`.

    `key` is the public key of the receiver, `sign` our private key. `armor`: the result is text.
    """

    key: Secret
    sign: Secret | None = None
    passphrase: Secret | None = None
    armor: bool = False


class SignOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `pgp_sign`.

    `key` is our private key. `armor`: the result is text. `detached`: the result is only the signature. `clear`: it is
    the readable text with its signature.
    """

    key: Secret
    passphrase: Secret | None = None
    armor: bool = False
    detached: bool = False
    clear: bool = False


StepOptions = DecryptOptions | VerifyOptions | EncryptOptions | SignOptions


def key_uses(options: StepOptions) -> list[KeyUse]:
    """Returns the secrets that the options name, each with the role of its keys."""
    match options:
        case DecryptOptions(key, passphrase, signed_by):
            return [KeyUse(key, "decrypt", passphrase), *([KeyUse(signed_by, "verify")] if signed_by else [])]
        case VerifyOptions(key):
            return [KeyUse(key, "verify")]
        case EncryptOptions(key, sign, passphrase):
            return [KeyUse(key, "encrypt"), *([KeyUse(sign, "sign", passphrase)] if sign else [])]
        case SignOptions(key, passphrase):
            return [KeyUse(key, "sign", passphrase)]


def check_options(options: StepOptions) -> None:
    """Raises OptionError for options of an OpenPGP step that are missing or do not fit together."""
    if isinstance(options, DecryptOptions) and options.signed_by is None and not options.unsigned:
        hint = 'write signed_by = "secret:NAME" with the public key of the sender, or else unsigned = true'
        raise OptionError("key", "signed_by is missing: anybody can encrypt a file for your key", hint)
    if isinstance(options, DecryptOptions) and options.signed_by is not None and options.unsigned:
        raise OptionError("unsigned", "unsigned = true checks no signature, and signed_by needs one", "remove one")
    if isinstance(options, EncryptOptions) and options.passphrase is not None and options.sign is None:
        raise OptionError("passphrase", "passphrase is for the key in sign", 'add sign = "secret:NAME", or remove it')
    if isinstance(options, SignOptions) and options.detached and options.clear:
        raise OptionError("clear", "a signature is either detached or in the clear text", "remove one")
    if isinstance(options, VerifyOptions) and options.signature and (options.max_size or options.drop_unsigned):
        raise OptionError("signature", "with signature, max_size and drop_unsigned have no effect", "leave them out")
