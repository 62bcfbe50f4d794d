"""The steps `pgp_encrypt` and `pgp_sign`."""

import io
from collections.abc import Sequence
from contextlib import suppress
from tempfile import TemporaryFile
from typing import Final

from esb_plugins.steps.pgp import verdict
from esb_plugins.steps.pgp.armor import MAX_LINE_BYTES, ends_with_blank
from esb_plugins.steps.pgp.gnupg import GpgFault, Report
from esb_plugins.steps.pgp.keyring import Imported, Keyring, NoSecret, Role
from esb_plugins.steps.pgp.options import EncryptOptions, SignOptions

from esb import ContentType, Context, Message, MessageError, temporary_folder

PREVIEW_HEADER: Final = "esb-pgp"
"""Stands for the work of the step in a preview."""


class Wrap:
    """Encrypts or signs a body, or both. The result differs each time, so a preview leaves the body as it is."""

    def __init__(self, options: EncryptOptions | SignOptions, keyring: Keyring, context: Context) -> None:
        self._armor = options.armor
        self._is_detached = isinstance(options, SignOptions) and options.detached
        self._is_clear = isinstance(options, SignOptions) and options.clear
        self._keyring = keyring
        self._context = context
        self._secrets = {use.role: use.secret for use in keyring.uses}
        self._tried_since: float | None = None
        self.key_ends = keyring.ends

    def apply(self, message: Message) -> Sequence[Message]:
        """Returns the message with its body encrypted or signed.

        Raises Parked, and MessageError for a body that has no format or cannot be a clear text.
        """
        content = message.written()
        if self._is_clear:
            _check_clear_text(content)
        tree = message.tree if type(message.body) is bytes else message.body
        written = message.with_(body=content, tree=tree, changed=True, format="", codec=None, memory=None)
        with self._keyring.working(len(content)) as seconds:
            if self._context.is_preview():
                self._try_keys(seconds)
                earlier = message.headers[PREVIEW_HEADER]
                return (written.with_header(PREVIEW_HEADER, ", ".join(filter(None, (earlier, self._describe())))),)
            body = self._wrap(self._keyring.load(), content, seconds)
        return (written.with_(body=body, media_type=self._media_type(message)),)

    def _media_type(self, message: Message) -> str:
        if self._is_clear:
            charset = ContentType.parse(message.media_type).charset
            return f"text/plain; charset={charset}" if charset else "text/plain"
        if self._is_detached:
            return "application/pgp-signature"
        return "application/pgp-encrypted" if "encrypt" in self._secrets else "application/octet-stream"

    def explain_result(self, message: Message) -> str:
        return f"{self._describe()}. This preview shows the body without that step"

    def _describe(self) -> str:
        verbs = {"encrypt": "encrypted for", "sign": "signed by"}
        done = [f"{verbs[role]} {secret.removeprefix('secret:')}" for role, secret in self._secrets.items()]
        forms = {"detached": self._is_detached, "in the clear": self._is_clear, "armored": self._armor}
        return ", ".join([*done, *(form for form, applies in forms.items() if applies)])

    def _try_keys(self, seconds: float) -> None:
        """Tests the keys on an empty body, once for each import. Raises GpgFault for keys that do not work. Missing
        secrets are no fault, because a test may run without them.
        """
        with suppress(NoSecret):
            keys = self._keyring.load()
            if keys.since != self._tried_since:
                self._wrap(keys, b"", seconds)
                self._tried_since = keys.since

    def _wrap(self, keys: Imported, content: bytes, seconds: float) -> bytes:
        arguments = [f"--recipient={name}" for name in keys.fingerprints("encrypt")]
        arguments += [f"--local-user={name}" for name in keys.fingerprints("sign")]
        arguments += ["--armor"] * self._armor + ["--no-autostart"] * ("sign" not in self._secrets)
        with TemporaryFile(dir=temporary_folder()) as source, TemporaryFile(dir=temporary_folder()) as output:
            source.write(content)
            sign = "--detach-sign" if self._is_detached else "--clear-sign" if self._is_clear else "--sign"
            commands = [sign if role == "sign" else f"--{role}" for role in self._secrets]
            report = keys.home.run([*arguments, *commands], source, output, keys.passphrase, seconds)
            if report.code:
                raise self._fault(report)
            return output.read()

    def _fault(self, report: Report) -> GpgFault:
        keywords: dict[Role, str] = {"encrypt": "INV_RECP", "sign": "INV_SGNR"}
        for role, secret in self._secrets.items():
            if report.lines(keywords[role]):
                return GpgFault(f"the key in {secret} has ended, is revoked, or cannot {role}. Replace it")
        verdict.check_passphrase(report, self._secrets.get("sign", ""))
        return GpgFault(f"gpg ended with {report.code}: {report.error}")


def _check_clear_text(content: bytes) -> None:
    """Raises MessageError for a body that the receiver's gpg would not give back as it is."""
    for number, line in enumerate(io.BytesIO(content), 1):
        if b"\0" in line:
            fault = "has a NUL"
        elif len(line) > MAX_LINE_BYTES:
            fault = f"has over {MAX_LINE_BYTES} bytes"
        elif ends_with_blank(line):
            fault = "ends with white space"
        else:
            continue
        text = f"the body cannot be signed in the clear: line {number} {fault}. Write detached = true in place of clear"
        raise MessageError(text, code="M592", place="body")
