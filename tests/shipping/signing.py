"""A route that signs with OpenPGP, which needs a secret, a temporary folder and further processes."""

from shipping.shell import Shell

SEND_PAYMENT = "curl -fsS --data payment 127.0.0.1:8080/payments"


def format_signing_route(secret: str, folder: str) -> str:
    return f"""
[secrets]
key = "{secret}"
[target.bank]
file = "{folder}"
name = "{{message.id}}.pgp"
do = [{{ pgp_sign = "secret:key" }}]
[route.payments]
from = {{ http = "POST /payments", open = true }}
to = ["bank"]
"""


def make_private_key(shell: Shell, file: str) -> None:
    shell.run(f"""
        export GNUPGHOME=$(mktemp -d)
        gpg --quiet --batch --passphrase '' --quick-gen-key it@example.org ed25519 sign never
        gpg --armor --export-secret-keys > {file}
        gpgconf --kill all
    """)
