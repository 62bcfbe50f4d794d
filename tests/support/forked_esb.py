"""The `esb` of a test's shell: hands its arguments and files to the fork server, and ends as the fork ends.

It imports built-in modules only, so that it starts in a few milliseconds.
"""

import _signal
import _socket
import marshal
import posix
import sys


def main(address, script):
    server = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    server.connect(address)
    environment = {name.decode(): value.decode(errors="surrogateescape") for name, value in posix.environ.items()}
    request = marshal.dumps(([script, *sys.argv[1:]], posix.getcwd(), environment))
    files = b"".join(number.to_bytes(4, sys.byteorder) for number in range(3))
    server.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, files)])
    pid = marshal.loads(server.recv(100))
    for number in (_signal.SIGHUP, _signal.SIGINT, _signal.SIGTERM):
        _signal.signal(number, lambda number, _: posix.kill(pid, number))
    code, _ = marshal.loads(server.recv(100))
    posix._exit(code if code >= 0 else 128 - code)
