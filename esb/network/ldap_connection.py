"""A connection to a directory (LDAP, RFC 4511), always with TLS. All calls block. It needs the extra ldap."""

import ssl
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any
from urllib.parse import urlsplit

from esb.errors import Unavailable
from esb.network.egress import check_egress
from esb.redaction import one_line


@contextmanager
def open_ldap(url: str, context: ssl.SSLContext, timeout_s: float) -> Iterator[Any]:
    """Yields a `Connection` of ldap3 that only reads. It connects by TLS, or for `ldap://` by StartTLS. No referral is
    followed: the password would go to a server that the configuration does not name. Raises Unavailable, also for the
    errors of ldap3 in the block."""
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # ldap3 uses old names of pyasn1
        import ldap3  # noqa: PLC0415
        from ldap3.core.exceptions import LDAPException  # noqa: PLC0415

    address = urlsplit(url)
    host = address.hostname or ""
    is_tls = address.scheme == "ldaps"
    port = address.port or (636 if is_tls else 389)
    check_egress(host, port)

    class VerifiedTls(ldap3.Tls):  # type: ignore[misc]
        """Checks the host name in the handshake. The default of ldap3 checks nothing."""

        def wrap_socket(self, connection: Any, do_handshake: bool = False) -> None:
            connection.socket = context.wrap_socket(connection.socket, server_hostname=host)

    connection = None
    seconds = max(int(timeout_s), 1)
    try:
        tls = VerifiedTls(validate=ssl.CERT_REQUIRED)
        server = ldap3.Server(host, port, is_tls, get_info=ldap3.NONE, tls=tls, connect_timeout=seconds)
        connection = ldap3.Connection(
            server, auto_referrals=False, check_names=False, read_only=True, receive_timeout=seconds
        )
        connection.open(read_server_info=False)
        if not is_tls and not connection.start_tls(read_server_info=False):
            raise Unavailable("StartTLS has failed")
        yield connection
    except (LDAPException, OSError, ValueError, LookupError) as error:
        raise Unavailable(f"{host}:{port}: {one_line(str(error), 300)}") from None
    finally:
        if connection is not None and connection.socket is not None:
            with suppress(LDAPException, OSError), connection.socket:
                connection.unbind()
