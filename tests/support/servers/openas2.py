"""OpenAS2 on the loopback. One server plays several partners of the bus, which all have the same key."""

import contextlib
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from xml.sax.saxutils import quoteattr

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import PrivateFormat, pkcs12
from esb_plugins.adapters.as2.peers import make_identity
from support.bus_process import is_open
from support.ports import free_port
from support.servers.catalog import DOWNLOADS
from support.servers.java import JAVA
from support.waiting import block_until

US = "MILL"
PASSWORD = "of-the-tests"
USUAL = {
    "protocol": "as2",
    "content_transfer_encoding": "binary",
    "subject": "A document",
    "as2_mdn_to": "edi@example.org",
    "as2_mdn_options": "signed-receipt-protocol=optional, pkcs7-signature; signed-receipt-micalg=optional, sha256",
    "encrypt": "aes256",
    "sign": "sha256",
    "resend_max_retries": "30",
}
CONFIG = """<openas2>
  <properties resend_requires_new_message_id="false"/>
  <certificates classname="org.openas2.cert.PKCS12CertificateFactory" filename="%home%/keys.p12" password="{password}"/>
  <loggers><logger classname="org.openas2.logging.ConsoleLogger"/></loggers>
  <processor classname="org.openas2.processor.DefaultProcessor" pendingMDN="%home%/pending" pendingMDNinfo="%home%/info">
    <module classname="{modules}.sender.AS2SenderModule"/>
    <module classname="{modules}.sender.MDNSenderModule"/>
    <module classname="{modules}.receiver.AS2DirectoryPollingModule" outboxdir="%home%/outbox" interval="1"
      errordir="%home%/failed" sentdir="%home%/sent" delimiters="-" sendfilename="true" mimetype="application/EDI-X12"
      format="sender.as2_id, receiver.as2_id, attributes.filename"/>
    <module classname="{modules}.storage.MessageFileModule" protocol="as2" tempdir="%home%/temp"
      filename="%home%/inbox/$msg.receiver.as2_id$/$msg.headers.message-id$"/>
    <module classname="{modules}.storage.MDNFileModule" protocol="as2" tempdir="%home%/temp"
      filename="%home%/receipts/$mdn.msg.headers.message-id$"/>
    <module classname="{modules}.receiver.AS2ReceiverModule" address="127.0.0.1" port="{port}"
      errordir="%home%/refused" errorformat="sender.as2_id, receiver.as2_id, headers.message-id"/>
    <module classname="{modules}.receiver.AS2MDNReceiverModule" address="127.0.0.1" port="{receipt_port}"/>
    <module classname="{modules}.resender.DirectoryResenderModule" resenddir="%home%/resend" resenddelay="0"
      errordir="%home%/resend/failed"/>
  </processor>
  <partnerships classname="org.openas2.partner.XMLPartnershipFactory" filename="%home%/partnerships.xml"/>
</openas2>
"""


class OpenAs2:
    """The server, which a test starts when it knows the partners."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.port = free_port()
        self.receipt_port = free_port()
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}/"

    @property
    def receipt_url(self) -> str:
        return f"http://127.0.0.1:{self.receipt_port}/"

    def configure(self, bus_url: str, partners: Mapping[str, Mapping[str, str]]) -> None:
        """`partners` has, by AS2 name, the attributes in which each differs from the usual ones."""
        (self.home / "outbox").mkdir(parents=True, exist_ok=True)
        (self.home / "keys.p12").write_bytes(_keystore())
        ports = {"port": self.port, "receipt_port": self.receipt_port}
        config = CONFIG.format(password=PASSWORD, modules="org.openas2.processor", **ports)
        (self.home / "config.xml").write_text(config)
        lines = [f'<partner name="{US}" as2_id="{US}" x509_alias="bus" email="edi@example.org"/>']
        lines += [
            f'<partner name="{name}" as2_id="{name}" x509_alias="own" email="a@example.org"/>' for name in partners
        ]
        for name, differences in partners.items():
            attributes = {**USUAL, "as2_url": bus_url, **differences}
            lines += [_partnership(name, US, attributes), _partnership(US, name, {"protocol": "as2"})]
        (self.home / "partnerships.xml").write_text(f"<partnerships>{''.join(lines)}</partnerships>")

    def start(self) -> None:
        logging = "-Dorg.apache.commons.logging.Log=org.openas2.logging.Log"
        main = ["-cp", f"{DOWNLOADS}/openas2/lib/*", "org.openas2.app.OpenAS2Server", str(self.home / "config.xml")]
        with (self.home / "log").open("ab") as log:
            process = subprocess.Popen(
                [*JAVA, logging, *main], stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.home
            )
        self._process = process

        def is_listening() -> bool:
            assert process.poll() is None, f"OpenAS2 ended: {self.log}"
            return is_open(self.port) and is_open(self.receipt_port)

        block_until(is_listening, "OpenAS2 listens", seconds=120)

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def resend(self) -> None:
        """Restarts the server when a document waits for its repeat. A running one looks only twice a minute."""
        block_until(lambda: "put in resend queue" in self.log.rpartition("DirectoryResenderModule started")[2])
        self.kill()
        self.start()

    def send(self, partner: str, name: str, content: bytes) -> None:
        """Lets the server send a document of that partner to the bus."""
        part = self.home / "part"
        part.write_bytes(content)
        part.rename(self.home / "outbox" / f"{partner}-{US}-{name}")

    def files(self, folder: str) -> list[bytes]:
        """The documents in `inbox/PARTNER`, or in `sent` once their receipt was right, or in `failed`."""
        return sorted(file.read_bytes() for file in (self.home / folder).glob("*") if file.is_file())

    @property
    def log(self) -> str:
        return (self.home / "log").read_text(errors="replace")


def _partnership(sender: str, receiver: str, attributes: Mapping[str, str]) -> str:
    written = "".join(
        f'<attribute name="{name}" value={quoteattr(text)}/>' for name, text in attributes.items() if text
    )
    sides = f'<sender name="{sender}"/><receiver name="{receiver}"/>'
    return f'<partnership name="{sender}-{receiver}">{sides}{written}</partnership>'


def _keystore() -> bytes:
    """The key of the partners, and the certificate of the bus. Older versions of Java read only 3DES with SHA-1."""
    own = make_identity("BOLT")
    bus = pkcs12.PKCS12Certificate(make_identity(US).certificate, b"bus")
    encryption = PrivateFormat.PKCS12.encryption_builder().key_cert_algorithm(pkcs12.PBES.PBESv1SHA1And3KeyTripleDESCBC)
    encryption = encryption.hmac_hash(hashes.SHA1()).kdf_rounds(100).build(PASSWORD.encode())
    return pkcs12.serialize_key_and_certificates(b"own", own.key, own.certificate, [bus], encryption)


@contextlib.contextmanager
def openas2_in(home: Path) -> Iterator[OpenAs2]:
    server = OpenAs2(home)
    try:
        yield server
    finally:
        server.kill()
