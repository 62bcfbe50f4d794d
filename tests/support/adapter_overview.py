"""Writes the tables of docs/reference/adapters/README.md, from declarations and `esb plugin check`.

`make docs-adapters` runs it."""

from support.adapter_promises import TABLE, format_tables
from support.paths import ROOT

from esb.plugin.registry import load_plugins
from esb.testing.plugin_checks import Finding, check_shipped

PAGE = ROOT / "docs" / "reference" / "adapters" / "README.md"
HEAD = "| adapter or format | tested against | rules kept |\n| --- | --- | --- |\n"
KNOWN = {
    "amqp": ("amqp.md", "RabbitMQ 3.10 and 4"),
    "as2": ("as2.md", "OpenAS2, OpenSSL"),
    "astm": ("../formats/astm-records.md", "public sample files"),
    "edifact": ("../formats/edi.md", "pydifact, public sample files"),
    "eventbridge": ("sqs.md", "moto"),
    "file": ("files.md", "the file system"),
    "form": ("../formats/text.md", "curl"),
    "ftp": ("sftp.md", "vsftpd"),
    "hl7": ("../formats/hl7.md", "public sample files"),
    "http": ("http.md", "curl, aiohttp"),
    "imap": ("mail.md", "Dovecot"),
    "jsonl": ("../formats/text.md", "curl"),
    "kafka": ("kafka.md", "Kafka 4"),
    "ldap": ("ldap.md", "OpenLDAP, Samba"),
    "mllp": ("mllp.md", "python-hl7, a raw socket"),
    "mqtt": ("mqtt.md", "mosquitto"),
    "poll": ("http.md", "aiohttp"),
    "run": ("external-programs.md", "programs of Debian"),
    "s3": ("s3.md", "SeaweedFS, moto"),
    "serial": ("serial.md", "socat"),
    "sftp": ("sftp.md", "OpenSSH"),
    "smb": ("smb.md", "Samba"),
    "smtp": ("mail.md", "aiosmtpd, smtplib"),
    "soap": ("soap.md", "zeep, xmlsec"),
    "sql": ("sql.md", "PostgreSQL, MariaDB, SQLite, PgBouncer, ODBC with PostgreSQL, MariaDB, SQLite and Virtuoso"),
    "sqs": ("sqs.md", "moto"),
    "stomp": ("stomp.md", "ActiveMQ Artemis and Classic, their JMS clients, stompman"),
    "tcp": ("tcp.md", "socat"),
    "text": ("../formats/text.md", "curl"),
    "x12": ("../formats/edi.md", "pyx12, public sample files"),
}
"""The page of each component in the table, and its peers in the tests."""
REGISTRY = load_plugins()


def count_rules(findings: list[Finding]) -> str:
    tried = [item for item in findings if item.tried]
    kept = f"{sum(item.passed for item in tried)} of {len(tried)}"
    skipped = len(findings) - len(tried)
    return f"{kept} ({skipped} skipped)" if skipped else kept


def row(name: str) -> str:
    page, peers = KNOWN[name]
    kinds = sorted(kind for kind, other in REGISTRY.components if other == name and kind != "step")
    counts = ", ".join(f"{kind} {count_rules(check_shipped(kind, name))}" for kind in kinds)
    title = "format" if kinds == ["codec"] else "adapter"
    return f"| [{title} `{name}`]({page}) | {peers} | {counts} |\n"


def main() -> None:
    rows = [row(name) for name in sorted(KNOWN)]
    text = TABLE.sub(format_tables(), PAGE.read_text())
    PAGE.write_text(text.partition(HEAD)[0] + HEAD + "".join(rows))


if __name__ == "__main__":
    main()
