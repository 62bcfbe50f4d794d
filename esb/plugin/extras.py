"""The libraries of esb's extras, and the hint for a missing one.

A hint names the libraries and never esb with an extra: on PyPI the name `esb` belongs to another project.
"""

import re
import shlex
import shutil
import sys
from importlib.machinery import PathFinder
from typing import Final

EXTRAS: Final = {
    "as2": ("asn1crypto>=1.5.1", "cryptography>=51.0.1"),
    "avro": ("cramjam>=2.16", "fastavro>=1.16"),
    "aws": ("aiobotocore>=4.0",),
    "ftp": ("aioftp>=0.28.3",),
    "kafka": ("confluent-kafka>=2.16.2",),
    "ldap": ("ldap3>=2.9.1",),
    "mail": ("aiosmtpd>=1.4.6", "aiosmtplib>=5.1.5"),
    "mariadb": ("asyncmy>=0.3,<0.4",),
    "mqtt": ("paho-mqtt>=2.2,<3",),
    "ntlm": ("pyspnego>=0.13",),
    "odbc": ("pyodbc>=5.5",),
    "otel": (
        "opentelemetry-exporter-otlp-proto-http>=1.46.2",
        "opentelemetry-sdk>=1.46.2",
        "requests>=2.34.2",
        "urllib3>=2.8.1",
    ),
    "postgres": ("asyncpg>=0.32,<0.33",),
    "protobuf": ("grpcio-tools>=1.86.1", "protobuf>=7.37.1"),
    "serial": ("pyserial-asyncio-fast>=0.16",),
    "sftp": ("asyncssh>=2.26.1", "bcrypt>=5.1"),
    "smb": ("smbprotocol>=1.18",),
    "soap": ("xmlsec>=1.3.18",),
    "xlsx": ("openpyxl>=3.1.5", "xlsxwriter>=3.3.8"),
    "xslt": ("saxonche>=13.1.1",),
    "yaml": ("pyyaml>=6.0.5",),
}  # fmt: skip
"""The extras with their libraries, as in pyproject.toml."""
_REQUIREMENT: Final = re.compile(r"(?!esb(?![\w.-]))\w[\w.-]*(\[[\w,.-]+\])? ?[<>=~!]=?[\w.*,<>=~! ]+", re.IGNORECASE)


def install_hint(package: str, module: str = "") -> str:
    """Returns the command that installs an extra of esb, or a requirement with a version such as `faxmodem>=2`.
    Another word may be the name of a stranger's package: then the hint names only the missing `module`."""
    if package not in EXTRAS and not _REQUIREMENT.fullmatch(package):
        return f"install the package that has the module {module or package}"
    return shlex.join([*_install_command(), *EXTRAS.get(package, (package,))])


def _install_command() -> list[str]:
    """Returns the command that installs packages for esb's own Python.

    It names that Python, because the `pip` on the PATH may belong to another. uv creates environments without pip, and
    the Docker image removes it.
    """
    if PathFinder.find_spec("pip"):  # importlib.util would run a hook of setuptools, which unloads distutils
        return [sys.executable, "-m", "pip", "install"]
    if shutil.which("uv"):
        return ["uv", "pip", "install", "--python", sys.executable]
    return ["pip", "--python", sys.executable, "install"]
