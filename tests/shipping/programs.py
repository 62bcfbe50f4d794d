"""Builds esb from a source folder: the image, and the files for a machine without Docker."""

from functools import cache
from pathlib import Path

from shipping.shell import Shell

BUILT = Path("/shipping/built")


@cache
def import_stand_ins(source: Path) -> None:
    """Gives a stand-in the name of each image of Python and RabbitMQ that a source folder uses.

    The image of Python has the Python in /opt/python."""
    shell = Shell(source)
    if not shell.succeeds("docker image inspect --format ok stand-in"):
        path = "/usr/lib/rabbitmq/bin:/usr/local/bin:/usr/sbin:/usr/bin"
        shell.run(f"docker import -c 'ENV PATH={path}' -c 'ENV LANG=C.UTF-8' /srv/base.tar stand-in")
    shell.run("""
        printf 'FROM stand-in\\nCOPY . /srv/wheels' | docker build --quiet --tag with-wheels --file - /srv/wheels
        for name in $(grep -ohE '(python|rabbitmq):[0-9][^ ]*-[a-z]+' Dockerfile docker-compose.yml); do
            docker tag with-wheels "$name"
        done
        printf 'FROM with-wheels\\nCOPY . /opt/python\\nENV PATH=/opt/python/bin:$PATH' |
            docker build --quiet --tag "$(grep -om1 'python:[^ ]*' Dockerfile)" --file - /opt/python
    """)


@cache
def build_program(source: Path) -> Path:
    """Returns a folder with the `opt/esb` and the `wheels` that the first stage of the Dockerfile makes."""
    import_stand_ins(source)
    folder = BUILT / source.name
    folder.mkdir(parents=True, exist_ok=True)
    Shell(source).run(f"""
        docker build --progress plain --target build --tag first-stage:{source.name} .
        docker run --rm --log-driver none first-stage:{source.name} tar -c -C / opt/esb wheels | tar -x -C {folder}
    """)
    return folder


def make_wheelhouse(source: Path, place: Path) -> None:
    """Makes a folder like `make wheelhouse LOCK=.ci/requirements.lock`, which needs a network."""
    Shell(place).run(f"""
        rm -rf wheelhouse
        cp -rs /srv/wheels wheelhouse
        cp {build_program(source)}/wheels/*.whl wheelhouse/
        cp {source}/.ci/requirements.lock wheelhouse/requirements.lock
    """)
