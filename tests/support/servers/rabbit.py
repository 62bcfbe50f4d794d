"""A private RabbitMQ: a node of its own name, ports and data folder, ended by its process ids."""

import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from support.ports import free_port

HOME = Path(os.environ.get("ESB_RABBITMQ_HOME", "/usr/lib/rabbitmq"))
"""Where the server is; another version is tested by naming its folder here."""
PATIENCE = 200.0
_DELETE = 'rabbit_amqqueue:delete(Q, false, false, <<"tests">>)'


def program(name: str) -> str:
    """A program of the server, `rabbitmqctl` or `rabbitmq-server`."""
    for folder in (HOME / "bin", HOME / "sbin"):
        if (folder / name).exists():
            return str(folder / name)
    raise FileNotFoundError(f"{name}: no RabbitMQ in {HOME} (.ci/packages rabbitmq-server, or set ESB_RABBITMQ_HOME)")


def _without_plugins(folder: Path) -> Path | None:
    """Links to the server's libraries. Its 40 plugins lie beside them, and reading them takes a third of a start."""
    libraries = list(HOME.glob("lib/rabbitmq*/plugins/*"))
    folder.mkdir(exist_ok=True)
    for library in libraries:
        is_plugin = library.name.startswith("rabbitmq_") and not library.name.startswith("rabbitmq_prelaunch")
        if not is_plugin and not (folder / library.name).exists():
            (folder / library.name).symlink_to(library)
    return folder if libraries else None


def _binary(text: str) -> str:
    """A text as Erlang writes its bytes."""
    return f"<<{','.join(map(str, text.encode()))}>>"


def _find_queue(name: str) -> str:
    """An Erlang expression that binds the queue to `Q`."""
    return f'{{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, {_binary(name)}))'


class Rabbit:
    """One node. `url` is where clients connect; `start`, `stop`, `kill` and `ctl` act on it."""

    def __init__(self, folder: Path, name: str = "", *, epmd: int = 0, config: str = "") -> None:
        self.folder = folder
        self.port = free_port()
        self.node = f"{name or 'esb' + secrets.token_hex(4)}@localhost"
        self.epmd = epmd or free_port()
        self._dist = free_port()
        self._config = config
        self._process: subprocess.Popen[bytes] | None = None
        (folder / "home").mkdir(parents=True, exist_ok=True)
        cookie = folder.parent / "cookie"
        if not cookie.exists():
            cookie.write_text(secrets.token_hex(16))
        shutil.copy(cookie, folder / "home" / ".erlang.cookie")
        (folder / "home" / ".erlang.cookie").chmod(0o400)
        (folder / "rabbitmq.conf").write_text(
            f"listeners.tcp.1 = 127.0.0.1:{self.port}\nloopback_users = none\nheartbeat = 10\n"
            f"disk_free_limit.absolute = 10MB\n{config}\n"
        )
        (folder / "plugins").write_text("[].")
        self._libraries = _without_plugins(folder / "libraries")

    @property
    def url(self) -> str:
        return f"amqp://guest:guest@127.0.0.1:{self.port}/"

    @property
    def pid(self) -> int:
        """The process that leads the node's session."""
        assert self._process is not None
        return self._process.pid

    @property
    def environment(self) -> dict[str, str]:
        return {
            **os.environ,
            "HOME": str(self.folder / "home"),
            "PATH": f"{HOME}/bin:{HOME}/lib/erlang/bin:{os.environ['PATH']}",  # a server may bring its own Erlang
            "ERL_EPMD_PORT": str(self.epmd),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "RUNNING_UNDER_SYSTEMD": "true",  # the script then becomes the server, and is not its parent
            "RABBITMQ_NODENAME": self.node,
            "RABBITMQ_NODE_PORT": str(self.port),
            "RABBITMQ_DIST_PORT": str(self._dist),
            "RABBITMQ_CONFIG_FILE": str(self.folder / "rabbitmq"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(self.folder / "plugins"),
            **({"RABBITMQ_PLUGINS_DIR": str(self._libraries)} if self._libraries else {}),
            "RABBITMQ_MNESIA_BASE": str(self.folder / "data"),
            "RABBITMQ_LOG_BASE": str(self.folder / "log"),
            "RABBITMQ_PID_FILE": str(self.folder / "pid"),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 2:2 -kernel inet_dist_use_interface {127,0,0,1}",
        }

    def launch(self) -> None:
        """Begins to start; `ready` waits for it. In the session of the tests it would start slowly while they are busy."""
        (self.folder / "pid").unlink(missing_ok=True)
        with (self.folder / "out").open("ab") as out:
            self._process = subprocess.Popen(
                [program("rabbitmq-server")], env=self.environment, cwd=self.folder, stdin=subprocess.DEVNULL,
                stdout=out, stderr=out, start_new_session=True,
            )  # fmt: skip

    def ready(self) -> None:
        """Returns when clients can connect; raises RuntimeError with the server's own words when that never comes."""
        until = time.monotonic() + PATIENCE
        while time.monotonic() < until:
            assert self._process is not None
            if self._process.poll() is not None:
                break
            if self._answers():
                return
            time.sleep(0.1)
        raise RuntimeError(f"RabbitMQ does not start: {(self.folder / 'out').read_text()[-2000:]}")

    def _answers(self) -> bool:
        try:
            with socket.create_connection(("127.0.0.1", self.port), timeout=1) as wire:
                wire.sendall(b"AMQP\x00\x00\x09\x01")
                wire.settimeout(2)
                return bool(wire.recv(1))
        except OSError:
            return False

    def start(self) -> None:
        self.launch()
        self.ready()

    def ctl(self, *words: str) -> str:
        """What `rabbitmqctl` says; raises CalledProcessError."""
        done = subprocess.run(
            [program("rabbitmqctl"), "-q", *words], env=self.environment, cwd=self.folder, capture_output=True, text=True,
            check=True, timeout=180,
        )  # fmt: skip
        return done.stdout

    def evaluate(self, code: str) -> None:
        """Runs Erlang expressions in the node."""
        assert self._compute(f"{code}, done") == "done"

    def _compute(self, code: str) -> str:
        """The value of Erlang expressions. `rabbitmqctl` takes a second of processor time to start an Erlang machine,
        and `erl_call` starts none."""
        command = ["erl_call", "-address", f"127.0.0.1:{self._dist}", "-c", (self.folder.parent / "cookie").read_text()]
        done = subprocess.run(
            [*command, "-R", "-e"], input=f"{code}.\n", env=self.environment, capture_output=True, text=True,
            timeout=180,
        )  # fmt: skip
        assert done.stdout.startswith("{ok, "), done.stdout + done.stderr
        return done.stdout.strip().removeprefix("{ok, ").removesuffix("}")

    def _call(self, function: str, *texts: str) -> None:
        """Calls a function that takes texts and then the name of who acts."""
        self.evaluate(f"ok = {function}({', '.join(map(_binary, (*texts, 'tests')))})")

    def add_vhost(self, name: str) -> None:
        self._call("rabbit_vhost:add", name)

    def add_user(self, name: str, password: str) -> None:
        self._call("rabbit_auth_backend_internal:add_user", name, password)

    def set_permissions(self, user: str, configure: str, write: str, read: str, vhost: str = "/") -> None:
        self._call("rabbit_auth_backend_internal:set_permissions", user, vhost, configure, write, read)

    def delete_queue(self, name: str) -> None:
        self.evaluate(f"{_find_queue(name)}, {{ok, _}} = {_DELETE}")

    def purge_queue(self, name: str) -> None:
        self.evaluate(f"{_find_queue(name)}, {{ok, _}} = rabbit_amqqueue:purge(Q)")

    def count_consumers(self, queue: str) -> int:
        return int(self._compute(f"{_find_queue(queue)}, length(rabbit_amqqueue:consumers(Q))"))

    def has_binding(self, prefix: str, pattern: str) -> bool:
        """Whether a queue whose name begins with the prefix is bound by this pattern."""
        bindings = '{binding, _, Key, {resource, _, _, Name}, _} <- rabbit_binding:list(<<"/">>)'
        matches = f"Key == {_binary(pattern)}, string:prefix(Name, {_binary(prefix)}) /= nomatch"
        return int(self._compute(f"length([Name || {bindings}, {matches}])")) > 0

    def list_connections(self, word: str) -> set[str]:
        """A number for each connection whose client has the word in its properties."""
        describe = "term_to_binary(catch rabbit_networking:connection_info(Pid, [client_properties]))"
        found = f"Pid <- rabbit_networking:local_connections(), binary:match({describe}, {_binary(word)}) /= nomatch"
        return set(re.findall(r"\d+", self._compute(f"list_to_tuple([erlang:phash2(Pid) || {found}])")))

    def limit_queues(self, prefix: str, length: int) -> None:
        """Sets a policy with `max-length` for the queues whose names begin with the prefix."""
        rule = f'{_binary(prefix)}, {_binary(f"^{prefix}")}, [{{<<"max-length">>, {length}}}]'
        self.evaluate(f'ok = rabbit_policy:set(<<"/">>, {rule}, 0, <<"queues">>, <<"tests">>)')

    def clear_policy(self, name: str) -> None:
        self._call("rabbit_policy:delete", "/", name)

    def delete_queues(self) -> None:
        """Deletes all queues. The exclusive queue of a closing connection may end by itself meanwhile."""
        has_ended = "exit:{Why, _} when Why == normal; Why == noproc"
        self.evaluate(f"[try {_DELETE} catch {has_ended} -> gone end || Q <- rabbit_amqqueue:list()]")

    @contextmanager
    def limiting_messages(self, size: int) -> Iterator[None]:
        """Sets `max_message_size` for new connections. RabbitMQ 3 and 4 keep it in different places."""
        change = "application:set_env(rabbit, max_message_size, Size), persistent_term:put(max_message_size, Size)"
        keep = "persistent_term:put(usual_message_size, application:get_env(rabbit, max_message_size))"
        self.evaluate(f"{keep}, Size = {size}, {change}")
        try:
            yield
        finally:
            self.evaluate(f"{{ok, Size}} = persistent_term:get(usual_message_size), {change}")

    @contextmanager
    def alarm(self, resource: str) -> Iterator[None]:
        """Raises the alarm for `memory` or `disk` as its monitor does: connections that publish are blocked."""
        self.evaluate(
            f"rabbit_alarm:set_alarm({{{{resource_limit, {resource}, node()}}, []}}), rabbit_alarm:get_alarms()"
        )
        try:
            yield
        finally:
            self.evaluate(f"rabbit_alarm:clear_alarm({{resource_limit, {resource}, node()}})")

    def stop(self) -> None:
        """A stop as an operator does it."""
        self._end(signal.SIGTERM)

    def kill(self) -> None:
        """A death without a word."""
        self._end(signal.SIGKILL)

    def pause(self) -> None:
        """The node stands still and keeps its connections."""
        self._signal(signal.SIGSTOP)

    def go_on(self) -> None:
        self._signal(signal.SIGCONT)

    def _signal(self, number: int) -> None:
        if self._process is not None:
            os.killpg(self._process.pid, number)

    def _end(self, number: int) -> None:
        process, self._process = self._process, None
        if process is None:
            return
        try:
            os.killpg(process.pid, number)
            process.wait(timeout=30)
        except ProcessLookupError:
            pass
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait(timeout=30)

    def close(self) -> None:
        """The node, the port mapper that it started, and its data, which are large; its log stays."""
        self._end(signal.SIGKILL)
        _end_epmd(self.epmd)
        shutil.rmtree(self.folder / "data", ignore_errors=True)


def _end_epmd(port: int) -> None:
    """The port mapper lives on when its node is gone: the one on our port is found by its environment."""
    for entry in Path("/proc").iterdir():
        try:
            epmd = entry.name.isdigit() and (entry / "comm").read_text().strip() == "epmd"
            if epmd and f"ERL_EPMD_PORT={port}".encode() in (entry / "environ").read_bytes().split(b"\0"):
                os.kill(int(entry.name), signal.SIGKILL)
        except OSError:
            continue


@contextmanager
def rabbit(folder: Path, config: str = "") -> Iterator[Rabbit]:
    """One running node."""
    node = Rabbit(folder / "rabbit", config=config)
    try:
        node.start()
        yield node
    finally:
        node.close()


@contextmanager
def cluster(folder: Path, size: int = 3) -> Iterator[list[Rabbit]]:
    """Some nodes on this machine that are one cluster."""
    epmd = free_port()
    nodes = [Rabbit(folder / f"rabbit{n}", f"esb{n}x{secrets.token_hex(3)}", epmd=epmd) for n in range(size)]
    try:
        for node in nodes:
            node.launch()
        for node in nodes:
            node.ready()
        for node in nodes[1:]:
            node.ctl("stop_app")
            node.ctl("join_cluster", nodes[0].node)
            node.ctl("start_app")
        yield nodes
    finally:
        for node in nodes:
            node.close()
