"""The servers and system programs that tests may need, with the Debian packages that install them.

As a script it prints the packages that are missing, for all servers or the named ones; with `--downloads` the names for
`.ci/download`. It needs no other library.
"""

import sys
from pathlib import Path
from typing import NamedTuple

DOWNLOADS = Path(__file__).resolve().parents[3] / ".build" / "servers"
JAVA = "default-jre-headless maven"


class Server(NamedTuple):
    packages: str
    """Debian packages, separated by spaces."""
    file: str
    """A pattern, relative to `/`, for a file that exists when the packages are installed."""
    programs: tuple[str, ...] = ()
    """Programs that only a test with this server's mark may start."""
    fixtures: tuple[str, ...] = ()
    """Fixtures that give a test this server's mark."""
    download: str = ""
    """The name of a server that `.ci/download` puts into DOWNLOADS, after the packages are installed."""
    is_for_soak: bool = False
    """Only `make soak` and `NEEDS` install it."""
    is_shared: bool = False
    """Its start takes seconds, and one instance serves all tests of a process."""
    processes: int = 1
    """So many processes start a shared server at once. Else its tests, which mostly wait, would be left for the end."""

    @property
    def needs(self) -> str:
        parts = [
            self.packages and f"the Debian packages {self.packages}",
            self.download and f"the download {self.download}",
        ]
        return " and ".join(filter(None, parts))

    def has_packages(self) -> bool:
        return any(Path("/").glob(self.file))

    def is_installed(self) -> bool:
        return self.has_packages() and (not self.download or (DOWNLOADS / self.download / ".installed").exists())


SERVERS = {
    "activemq": Server(JAVA, "usr/bin/mvn", (), ("activemq",), "activemq", is_shared=True),
    "apicurio": Server(JAVA, "usr/bin/mvn", (), ("apicurio",), "apicurio", is_shared=True),
    "artemis": Server(JAVA, "usr/bin/mvn", ("artemis",), ("artemis",), "artemis", is_shared=True),
    "chromium": Server("chromium-headless-shell", "usr/bin/chromium-headless-shell", ("run-driver",), ("browser",)),
    "curl": Server("curl", "usr/bin/curl", ("curl",)),
    "dovecot": Server("dovecot-imapd", "usr/lib/dovecot/imap", ("dovecot",), ("imap_server",)),
    "gnupg": Server("gnupg", "usr/bin/gpg", ("gpg", "gpgconf")),
    "hapi": Server(JAVA, "usr/bin/mvn", (), ("hapi",), "hapi", is_shared=True),
    "kafka": Server(JAVA, "usr/bin/mvn", (), ("kafka",), "kafka", is_shared=True),
    "keycloak": Server(JAVA, "usr/bin/mvn", ("kc.sh",), ("keycloak",), "keycloak", is_for_soak=True),
    "libreoffice": Server("libreoffice-calc-nogui", "usr/lib/libreoffice/program/libsclo.so", ("soffice",)),
    "mariadb": Server("mariadb-server", "usr/sbin/mariadbd", ("mariadb-install-db", "mariadbd"), ("mariadb",)),
    "maodbc": Server("unixodbc odbc-mariadb", "usr/lib/*/odbc/libmaodbc.so"),
    "mosquitto": Server("mosquitto", "usr/sbin/mosquitto", ("mosquitto",), ("mosquitto",)),
    "moto": Server("", "usr", ("moto_server",), ("moto",), "moto", is_shared=True),
    "nginx": Server("nginx-light", "usr/sbin/nginx", ("nginx",), ("nginx",)),
    "odbc": Server("unixodbc libsqliteodbc", "usr/lib/*/odbc/libsqlite3odbc.so"),
    "openas2": Server(f"{JAVA} openssl", "usr/bin/mvn", (), ("openas2",), "openas2"),
    "pgbouncer": Server("pgbouncer", "usr/sbin/pgbouncer", ("pgbouncer",)),
    "postgres": Server("postgresql", "usr/lib/postgresql/*/bin/postgres", ("initdb", "psql"), ("postgresql",)),
    "prometheus": Server("prometheus", "usr/bin/promtool", ("promtool",)),
    "psqlodbc": Server("unixodbc odbc-postgresql", "usr/lib/*/odbc/psqlodbcw.so"),
    "rabbitmq": Server(
        "rabbitmq-server",
        "usr/lib/rabbitmq/bin/rabbitmq-server",
        ("rabbitmq-server",),
        ("broker", "guarded"),
        is_shared=True,
        processes=2,
    ),
    "redis": Server("redis-server", "usr/bin/redis-server", ("redis-server",), ("redis_server",)),
    "samba": Server("samba", "usr/sbin/smbd", ("smbd", "pdbedit", "smbpasswd"), ("samba",)),
    "samba_dc": Server(
        "samba samba-ad-provision samba-dsdb-modules samba-vfs-modules",
        "usr/share/samba/setup/provision.ldif",
        ("samba", "samba-tool"),
        ("domain_controller",),
    ),
    "seaweedfs": Server("", "usr", ("weed",), ("seaweedfs",), "seaweedfs", is_shared=True),
    "slapd": Server("slapd", "usr/sbin/slapd", ("slapd", "slapadd"), ("slapd",)),
    "socat": Server("socat", "usr/bin/socat", ("socat",)),
    "sshd": Server("openssh-server", "usr/sbin/sshd", ("sshd", "ssh-keygen"), ("sshd",)),
    "strace": Server("strace procps", "usr/bin/strace", ("strace", "pgrep")),
    "syslog_ng": Server("syslog-ng-core syslog-ng-mod-http", "usr/sbin/syslog-ng", ("syslog-ng",), ("syslog_input",)),
    "systemd": Server("systemd", "usr/bin/systemd-analyze", ("systemd-analyze",)),
    "tryton": Server(
        "postgresql", "usr/lib/postgresql/*/bin/postgres", ("trytond",), ("tryton",), "tryton", is_for_soak=True
    ),
    "virtuoso": Server(
        "unixodbc virtuoso-opensource-7-bin libvirtodbc0",
        "usr/lib/*/odbc/virtodbc_r.so",
        ("virtuoso-t",),
        ("virtuoso",),
    ),
    "vsftpd": Server("vsftpd", "usr/sbin/vsftpd", ("vsftpd",)),
}
"""Each name is a mark of pytest, and a value of `make test-servers NEEDS=...`."""


def main(arguments: list[str]) -> None:
    names = [name for name in arguments if name != "--downloads"]
    if unknown := [name for name in names if name not in SERVERS]:
        sys.exit(f"no server is named {', '.join(unknown)}; the names: {' '.join(SERVERS)}")
    chosen = names or [name for name, server in SERVERS.items() if not server.is_for_soak]
    if names != arguments:
        print(*(SERVERS[name].download for name in chosen if SERVERS[name].download))
        return
    wanted = [name for name in chosen if not SERVERS[name].has_packages()]
    if not names and Path("/usr/sbin/rsyslogd").exists() and "syslog_ng" in wanted:
        print("syslog-ng would remove rsyslog, and is left out; make servers NEEDS=syslog_ng", file=sys.stderr)
        wanted.remove("syslog_ng")
    print(*(SERVERS[name].packages for name in wanted))


if __name__ == "__main__":
    main(sys.argv[1:])
