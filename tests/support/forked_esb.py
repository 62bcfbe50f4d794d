"""Stands in for `esb` and for `python -m esb...`: hands its arguments and files to the fork server, and ends as the fork ends.

It imports built-in modules only, so that it starts in a few milliseconds.
"""

import _signal
import _socket
import marshal
import posix
import sys


def python(address):
    """Any other call of Python starts a new one."""
    if not " ".join(sys.argv[1:4]).removeprefix("-P ").startswith("-m esb."):
        posix.execv(sys.executable, [sys.executable, *sys.argv[1:]])
    run(address)


def run(address, *script):
    server = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    server.connect(address)
    environment = {name.decode(): value.decode(errors="surrogateescape") for name, value in posix.environ.items()}
    request = marshal.dumps(([*script, *sys.argv[1:]], posix.getcwd(), environment))
    files = b"".join(number.to_bytes(4, sys.byteorder) for number in range(3))
    server.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, files)])
    pid = marshal.loads(server.recv(100))
    for number in (_signal.SIGHUP, _signal.SIGINT, _signal.SIGTERM):
        _signal.signal(number, lambda number, _: posix.kill(pid, number))
    code, _ = marshal.loads(server.recv(100))
    if code < 0:
        if code != -_signal.SIGKILL:
            _signal.signal(-code, _signal.SIG_DFL)
        posix.kill(posix.getpid(), -code)
    posix._exit(code)
