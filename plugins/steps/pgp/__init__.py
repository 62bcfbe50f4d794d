"""The steps `pgp_decrypt`, `pgp_verify`, `pgp_encrypt` and `pgp_sign`: OpenPGP by the program gpg.

Begin with incoming.py and outgoing.py. keyring.py imports the keys into a home of gpg, and gnupg.py runs the program.
armor.py and packets.py find the parts of a body that gpg leaves out.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager
from typing import Any, Final

from esb_plugins.steps.pgp import gnupg, incoming, outgoing
from esb_plugins.steps.pgp.keyring import Keyring, check_keys
from esb_plugins.steps.pgp.options import (
    DecryptOptions,
    EncryptOptions,
    SignOptions,
    StepOptions,
    VerifyOptions,
    check_options,
    key_uses,
)

from esb import Component, Context, OptionError, Sample, Secret, StepEffect, hook

_KEY: Final = """\
-----BEGIN PGP PUBLIC KEY BLOCK-----

mDMEZ3SFgBYJKwYBBAHaRw8BAQdAViC0Tv4XHPJi4/51hyB4ZWnuyR1EZ4IKOgFu
o/wl52O0BlNhbXBsZYiQBBMWCAA4FiEEtF/6tKECkOoWdkXfMQekCdKJGEsFAmd0
hYACGwMFCwkIBwIGFQoJCAsCBBYCAwECHgECF4AACgkQMQekCdKJGEuBOwD9H0kE
J2oGkWHYZQoUKgHJ3laex3nNo5Vu6abk+Owboh8A/ROon37VcswkdeCu4Hd+/kSz
cYet/MSQCOE9JyHI1JgGuDgEZ3SFgBIKKwYBBAGXVQEFAQEHQKCCy9NGACwY1UdR
T2Ndt3LQ+3ltkxFYvtggvCvH6AZWAwEIB4h4BBgWCAAgFiEEtF/6tKECkOoWdkXf
MQekCdKJGEsFAmd0hYACGwwACgkQMQekCdKJGEtJbQEA2WdvMcd8GZv3Hpr82Q0h
ZLVwJMK8T1iDHVew9hTq9u4A/iIbEM/crLkgJ2cSTZYtipl+DUs5r/MsB8IICsxz
jnwI
=NgAA
-----END PGP PUBLIC KEY BLOCK-----
"""
_BODY: Final = b"""\
-----BEGIN PGP SIGNED MESSAGE-----
Hash: SHA256

order 4711
-----BEGIN PGP SIGNATURE-----

iHUEARYIAB0WIQS0X/q0oQKQ6hZ2Rd8xB6QJ0okYSwUCZ3XXAAAKCRAxB6QJ0okY
SzcTAP93w/VJ0h3HHbC4Sskrugt4czTRaUtr5eX+DLubO/N8agD/e3LbX0VZoTh+
0TygApxwLOJ1Eo190iawq7GBeDku6gA=
=5lsP
-----END PGP SIGNATURE-----
"""

SAMPLE: Final = Sample(body=_BODY, files={"secrets/bank_key": _KEY})


def _new_step(options: StepOptions, keyring: Keyring, context: Context) -> object:
    if isinstance(options, EncryptOptions | SignOptions):
        return outgoing.Wrap(options, keyring, context)
    if isinstance(options, VerifyOptions) and options.signature is not None:
        return incoming.VerifyDetached(options, keyring, context)
    return incoming.Unwrap(options, keyring)


def _effect(options: StepOptions) -> StepEffect:
    if isinstance(options, EncryptOptions | SignOptions):
        return StepEffect(seals=True)
    is_detached = isinstance(options, VerifyOptions) and options.signature is not None
    return StepEffect(body="same" if is_detached else "unwrapped")


@asynccontextmanager
async def _open(options: StepOptions, context: Context) -> AsyncIterator[Any]:
    check_options(options)
    keyring = Keyring(key_uses(options), context)
    try:
        yield _new_step(options, keyring, context)
    finally:
        await asyncio.to_thread(keyring.close)


def _check_secret(secret: Secret, options: StepOptions, context: Context) -> None:
    for use in key_uses(options):
        if use.secret == secret and gnupg.is_installed():
            check_keys(use, context.secret(secret))


def _warnings(options: StepOptions) -> Iterator[OptionError]:
    if not gnupg.is_installed():
        yield OptionError("", "the program gpg is not in PATH, so messages will be parked", gnupg.HINT, code="W860")


def _step(name: str, about: str, options: type[Any], example: str) -> Component[Any]:
    return Component(
        kind="step",
        name=name,
        about=about,
        options=options,
        main="key",
        open=_open,
        trusted=True,
        blocking=True,
        check=check_options,
        check_secret=_check_secret,
        warnings=_warnings,
        effect=_effect,
        sample=SAMPLE,
        example=f"do = [{{ {name} = {example} }}]",
    )


@hook
def esb_steps() -> Iterable[Component[Any]]:
    ours = '"secret:our_key"'
    theirs = '"secret:bank_key"'
    return [
        _step(
            "pgp_decrypt",
            "Decrypts an OpenPGP body and verifies its signature",
            DecryptOptions,
            f"{ours}, signed_by = {theirs}",
        ),
        _step("pgp_verify", "Verifies an OpenPGP body that is only signed", VerifyOptions, theirs),
        _step("pgp_encrypt", "Encrypts the body with OpenPGP, and can sign it", EncryptOptions, theirs),
        _step("pgp_sign", "Signs the body with OpenPGP, without encrypting it", SignOptions, ours),
    ]
