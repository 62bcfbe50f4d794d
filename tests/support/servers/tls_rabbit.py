"""A RabbitMQ with a second port for TLS with a certificate of ours, and a virtual host and password that need escaping."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from msgspec import Struct
from support.certificates import Authority
from support.ports import free_port
from support.servers.rabbit import Rabbit, rabbit

VHOST = "plant/7 é"
QUOTED = "plant%2F7%20%C3%A9"
PASSWORD = "pass:w/rd@é%41"


class Guarded(Struct, frozen=True):
    """A broker, its port that takes TLS with a client's certificate only, and the folder of the certificates."""

    node: Rabbit
    port: int
    folder: Path

    def in_place_of(self, address: str, text: str, folder: Path) -> str:
        """Returns a configuration that reaches this broker by TLS, in place of the one at an `amqps://` address.

        It copies the certificates into the folder of that configuration.
        """
        shutil.copytree(self.folder, folder / "tls", dirs_exist_ok=True)
        files = {"ca": "ca.pem", "cert": "client.pem", "key": "client.key"}
        keys = [f'"amqps://127.0.0.1:{self.port}"', *(f'{key} = "tls/{name}"' for key, name in files.items())]
        assert f'"{address}"' in text
        text = text.replace(f'"{address}",', ", ".join(keys) + ",").replace(f'"{address}"', "\n".join(keys))
        return text.replace('user = "esb"', 'user = "guest"')


@contextmanager
def guard(folder: Path) -> Iterator[Guarded]:
    """One that runs, with a virtual host and a user of ours."""
    ours, other = Authority(folder / "tls"), Authority(folder / "tls", "stranger")
    server = ours.issue("server")
    ours.issue("client")
    other.issue("unknown")
    port = free_port()
    config = (
        f"listeners.ssl.1 = 127.0.0.1:{port}\nssl_options.cacertfile = {ours.cert}\nssl_options.certfile = {server.cert}\n"
        f"ssl_options.keyfile = {server.key}\nssl_options.verify = verify_peer\nssl_options.fail_if_no_peer_cert = true"
    )
    with rabbit(folder, config) as node:
        node.add_vhost(VHOST)
        node.add_user("plant", PASSWORD)
        node.set_permissions("plant", ".*", ".*", ".*", VHOST)
        yield Guarded(node, port, ours.folder)
