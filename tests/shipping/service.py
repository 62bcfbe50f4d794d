"""esb as a service of systemd, with the project of `esb init`."""

import re
from pathlib import Path

from shipping.programs import build_program
from shipping.shell import TODAY, Shell, read_commands, replace_in

START = "systemctl enable --now esb\n"
OUT = Path("/srv/esb/out")
ARCHIVE = Path("/srv/esb/archive")
ARCHIVE_TARGET = f"""
[target.archive]
file = "{ARCHIVE}"
name = 'order-{{body.Order["@id"]}}.json'
"""


class Service:
    """An administrator's folder with the project `shop`, and the service that runs it."""

    def __init__(self, folder: Path) -> None:
        self.shell = Shell(folder)
        self.project = folder / "shop"
        self.routes = self.project / "routes.toml"

    def install_program(self) -> None:
        self.shell.run(f"cp -al {build_program(TODAY)}/opt/esb /opt/esb")

    def create_project(self) -> None:
        self.shell.run("/opt/esb/bin/esb init shop")
        # `esb init` takes another port while connections of the last check are closing.
        self.routes.write_text(re.sub(r"127\.0\.0\.1:8[01]\d\d", "127.0.0.1:8080", self.routes.read_text()))
        replace_in(self.routes, "[bus]", '[bus]\ndata = "/var/lib/esb"')
        replace_in(self.routes, 'file = "out"', f'file = "{OUT}"')
        self.configure(ARCHIVE_TARGET)

    def configure(self, sections: str) -> None:
        """Adds sections to routes.toml of the project, which is not yet the file of the service."""
        self.routes.write_text(f"{self.routes.read_text()}\n{sections}")

    def set_up(self, source: Path = TODAY) -> None:
        """Installs and starts the service with the page and the unit of a source folder."""
        self.install(source)
        self.shell.run(START)
        if source != TODAY:  # its start may return before the bus listens
            self.wait_for_bus()

    def install(self, source: Path = TODAY) -> None:
        """Runs the commands of the page, up to the start."""
        self.shell.run(f"ln -sfn {source}/deploy deploy")
        self.shell.run(read_commands("deployment", START, source).removesuffix(START))

    def override(self, settings: str) -> None:
        """Adds lines to the section [Service] of the unit, as `systemctl edit` does."""
        folder = Path("/etc/systemd/system/esb.service.d")
        folder.mkdir()
        (folder / "override.conf").write_text(f"[Service]\n{settings}\n")
        self.shell.run("systemctl daemon-reload")

    def wait_for_bus(self) -> None:
        self.shell.repeat(command("status --running"))

    def copy_project(self) -> None:
        """Repeats the `tar` line of the page."""
        lines = read_commands("deployment", START).splitlines()
        (line,) = [line for line in lines if line.startswith("tar ")]
        self.shell.run(line)

    def esb(self, arguments: str) -> str:
        return self.shell.run(command(arguments))

    def read_property(self, name: str) -> str:
        return self.shell.run(f"systemctl show esb --property {name} --value").strip()

    def read_journal(self, options: str = "") -> str:
        """The lines of the latest run of the unit."""
        return self.shell.run(f"journalctl --sync; journalctl --quiet --unit esb --invocation 0 --output cat {options}")

    def order(self, number: int) -> None:
        self.shell.run(order_command(number))

    def wait_for_order(self, number: int, folder: Path = OUT) -> None:
        self.shell.repeat(f"grep -q ACME {folder}/order-{number}.json")


def command(arguments: str) -> str:
    """A command of esb, as the page tells administrators to type it."""
    return f"cd /; sudo -u esb /opt/esb/bin/esb {arguments} -f /etc/esb/routes.toml"


def order_command(number: int) -> str:
    return f"sed s/4711/{number}/ shop/sample.xml | curl -fsS --data-binary @- 127.0.0.1:8080/orders"
