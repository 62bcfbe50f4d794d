"""Every reader of keys and certificates takes PEM in the forms in which users get it."""

import re
import ssl
from functools import cache
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from esb_plugins.adapters.as2.keyring import read_keyring
from esb_plugins.adapters.as2.options import As2Options
from esb_plugins.adapters.as2.peers import make_identity, to_pem
from esb_plugins.adapters.kafka import cluster
from esb_plugins.adapters.kafka.options import KafkaOptions
from esb_plugins.adapters.remote_files import sftp
from esb_plugins.adapters.soap import signature
from msgspec import Struct
from support.paths import ROOT

from esb import Tls, Unavailable
from esb.auth import assertions
from esb.cli.connection import _client_tls
from esb.clock import SystemClock
from esb.network.pem import not_after, read_pem
from esb.redaction import Secrets

PEM = serialization.Encoding.PEM
BOM = b"\xef\xbb\xbf"
BAG = b"Bag Attributes\n    friendlyName: M\xfchle GmbH\nsubject=O = M\\C3\\BChle, CN = MILL\n"
FORMS = {
    "from a pfx file": lambda key, own, ca: BAG + own + BAG + ca + BAG + key,
    "the authority first": lambda key, own, ca: ca + own + key,
    "CRLF": lambda key, own, ca: (BAG + key + own + ca).replace(b"\n", b"\r\n"),
    "CR": lambda key, own, ca: (key + own + ca).replace(b"\n", b"\r"),
    "joined files with a BOM": lambda key, own, ca: BOM + own + BOM + key + BOM + ca,
    "joined files without a last line end": lambda key, own, ca: key.strip() + own.strip() + ca.strip(),
    "indented": lambda key, own, ca: (b"\n" + key + own + ca).replace(b"\n", b"\n    "),
    "on one line": lambda key, own, ca: (key + own + ca).replace(b"\n", b"\\n"),
    "UTF-16": lambda key, own, ca: (key + own + ca).decode().encode("utf-16"),
}


@cache
def own_certificate() -> x509.Certificate:
    """The certificate that the authority OLD has issued for the key of MILL. It ends before the authority's."""
    authority = make_identity("OLD")
    begins = authority.certificate.not_valid_before_utc
    mill = make_identity("MILL").certificate
    draft = x509.CertificateBuilder(authority.certificate.subject, mill.subject, mill.public_key(), 1, begins, begins)
    return draft.sign(authority.key, hashes.SHA256())


def own_der() -> bytes:
    return own_certificate().public_bytes(serialization.Encoding.DER)


class Folder(Struct):
    """As much of a context as the readers need. The file `all.pem` is every secret."""

    folder: Path
    name: str = "reader"
    auth: None = None

    @property
    def file(self) -> Path:
        return self.folder / "all.pem"

    def secret(self, reference: str = "") -> str:
        return Secrets({"key": "file:all.pem"}, self.folder).read("secret:key")


def read_for_as2(site: Folder) -> None:
    both = ["all.pem", " ".join(site.secret().split())]  # a file, and a cell without line ends
    keyring = read_keyring(As2Options(as2="", us="MILL", them="MILL", key="secret:key", certificate=both), site)
    assert [keyring.ours[0].certificate, *keyring.theirs] == [own_certificate()] * 3


def read_for_tls(site: Folder) -> None:
    client = Tls(ca="all.pem", cert="all.pem", key="all.pem").client(site.folder)
    server = Tls(client_ca="all.pem", cert="all.pem", key="all.pem").server(site.folder, SystemClock())
    assert client.cert_store_stats()["x509"] == server.context().cert_store_stats()["x509"] == 2
    assert server.expires == not_after(site.secret()) == own_certificate().not_valid_after_utc.timestamp()
    assert not _client_tls(site.file).check_hostname


def read_for_kafka(site: Folder) -> None:
    from confluent_kafka import Producer

    options = KafkaOptions(brokers="", tls=Tls(ca="all.pem", cert="all.pem", key="all.pem"))
    settings = cluster._settings(options, site)
    assert len(Producer(settings)) == 0  # it has no broker, and refuses a key that does not fit the certificate
    assert settings["ssl.certificate.pem"].startswith(ssl.DER_cert_to_PEM_cert(own_der()))


def read_for_sftp(site: Folder) -> None:
    [key] = sftp._read_key(site.secret(), None)
    assert key.pyca_key.public_key() == own_certificate().public_key()


def read_for_jwt(site: Folder) -> None:
    assert "x5t#S256" in assertions._read_key(site.secret()).header


def read_for_soap(site: Folder) -> None:
    assert signature.read_certificate(site.file) == "".join(ssl.DER_cert_to_PEM_cert(own_der()).splitlines()[1:-1])
    assert signature._private_key(site.file.read_bytes(), "") is not None


READERS = {
    "esb/auth/assertions.py": read_for_jwt,
    "esb/network/pem_files.py esb/network/tls.py esb/network/server_tls.py": read_for_tls,
    "plugins/adapters/as2/keyring.py": read_for_as2,
    "plugins/adapters/kafka/cluster.py": read_for_kafka,
    "plugins/adapters/remote_files/sftp.py": read_for_sftp,
    "plugins/adapters/soap/signature.py": read_for_soap,
}
LIBRARY_CALLS = re.compile(
    rb"load_pem_|load_cert_chain|load_verify_locations|cafile=|import_private_key|KeyDataFormatPem|\"ssl\.[a-z{]"
)


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("read", READERS.values())
def test_a_key_and_its_chain_work_whatever_stands_around_their_blocks(tmp_path, read, form):
    key = read_pem(to_pem(make_identity("MILL"))).key.encode()
    authority = make_identity("OLD").certificate.public_bytes(PEM)
    site = Folder(tmp_path)
    site.file.write_bytes(FORMS[form](key, own_certificate().public_bytes(PEM), authority))
    read(site)


def test_each_module_that_gives_pem_to_a_library_is_among_the_readers():
    files = [*ROOT.glob("esb/**/*.py"), *ROOT.glob("plugins/**/*.py")]
    found = {str(file.relative_to(ROOT)) for file in files if LIBRARY_CALLS.search(file.read_bytes())}
    assert found == set(" ".join(READERS).split())


def test_an_encrypted_key_keeps_its_headers():
    key = make_identity("MILL").key
    encryption = serialization.BestAvailableEncryption(b"phrase")
    written = key.private_bytes(PEM, serialization.PrivateFormat.TraditionalOpenSSL, encryption)
    assert read_pem(BAG + written.replace(b"\n", b"\r\n")).key == written.decode()


def test_a_certificate_that_is_commented_out_is_not_trusted():
    assert read_pem(b"# " + own_certificate().public_bytes(PEM)).certificates == []


def test_unrelated_certificates_keep_their_order():
    text = b"".join(make_identity(name).certificate.public_bytes(PEM) for name in ("OLD", "MILL")).decode()
    assert read_pem(text).text == text


def test_a_file_of_authorities_that_was_cut_off_is_refused(tmp_path):
    whole = own_certificate().public_bytes(PEM)
    (tmp_path / "ca.pem").write_bytes(whole + whole[:200])
    with pytest.raises(Unavailable, match="cannot be used"):
        Tls(ca="ca.pem").client(tmp_path)
