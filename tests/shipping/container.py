"""The image alone, as the deployment page runs it, with the configuration `shop/routes.toml`."""

from pathlib import Path

from shipping.programs import import_stand_ins
from shipping.shell import TODAY, Shell, read_commands

SETTINGS = """
esb = 2
bus.http = "0.0.0.0:8080"
defaults.owner = "it@example.org"
"""


class Container:
    """A container named `esb` with a read-only file system."""

    def __init__(self, folder: Path, sections: str) -> None:
        self.shell = Shell(folder)
        (folder / "shop").mkdir()
        (folder / "shop/routes.toml").write_text(SETTINGS + sections)

    def start(self, *, more_options: str = "", has_tmp: bool = True) -> None:
        import_stand_ins(TODAY)
        commands = read_commands("deployment", "docker run --detach")
        commands = commands.replace("--tag esb:local .", f"--quiet --tag esb:local {TODAY}")
        if not has_tmp:
            commands = commands.replace(" --volume esb-tmp:/tmp", "")
        self.shell.run(commands.replace("--read-only", f"--read-only {more_options}"))
        self.wait_for_bus()

    def wait_for_bus(self) -> None:
        self.shell.repeat("docker exec esb esb status --running")

    def esb(self, arguments: str) -> str:
        return self.shell.run(f"docker exec esb esb {arguments}")

    def list_zombies(self) -> list[str]:
        processes = self.shell.run("docker exec esb ps -e -o stat=,comm=").splitlines()
        return [process for process in processes if process.startswith("Z")]
