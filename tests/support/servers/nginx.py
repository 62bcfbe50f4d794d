"""Debian's nginx on the loopback, as an old system with files below `/api`."""

import getpass
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from support.ports import free_port
from support.waiting import block_until

CONFIGURATION = """
user {user};
daemon off;
master_process off;
pid pid;
events {{}}
http {{
  access_log off;
  client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
  keepalive_requests 100000000;
  default_type application/json;
  gzip on; gzip_proxied any; gzip_types application/json; gzip_min_length 100;
  {more}
  server {{
    listen 127.0.0.1:{port};
    root files;
    dav_methods PUT DELETE;
    error_page 404 @unknown;
    location @unknown {{ return 404 '{{"error": "unknown"}}\\n'; }}
    location /api/echo {{ return 200 '$request_method $request_uri\\n'; }}
    location /api/broken {{ return 500 'broken'; }}
    location /api/login {{
      add_header Set-Cookie "session=s3ss10n-of-a-caller; Expires=Wed, 21 Oct 2099 07:28:00 GMT";
      add_header Set-Cookie "sizes=a,b=c";
      return 204;
    }}
  }}
}}
"""
FILES = {"api/articles/A1": '{"article": "A1", "left": 7}\n', "api/list": f"{list(range(500))}", "private": "private"}


class Nginx(NamedTuple):
    port: int
    files: Path


@contextmanager
def running_nginx(folder: Path, more: str = "") -> Iterator[Nginx]:
    """`more` has further servers for the section `http`."""
    server = Nginx(free_port(), folder / "files")
    for name, text in FILES.items():
        (server.files / name).parent.mkdir(parents=True, exist_ok=True)
        (server.files / name).write_text(text)
    (folder / "nginx.conf").write_text(CONFIGURATION.format(user=getpass.getuser(), port=server.port, more=more))
    command = ["/usr/sbin/nginx", "-e", str(folder / "log"), "-p", str(folder), "-c", "nginx.conf"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as process:

        def is_listening() -> bool:
            assert process.poll() is None, f"nginx ended: {(folder / 'log').read_text()}"
            with socket.socket() as tried:
                return tried.connect_ex(("127.0.0.1", server.port)) == 0

        try:
            block_until(is_listening, "nginx listens", pause=0.01)
            yield server
        finally:
            process.terminate()
