"""Loads the client's identity file, and verifies node certificates."""

from __future__ import annotations

import os
import re
import ssl
import stat
from pathlib import Path
from typing import Any, Literal

from ._errors import IdentityError

# The file that `drachma up` creates with the sample configuration.
OWNER = Path("data/tls/owner.pem")
LARGEST_FILE = 1 << 20

# A file; `None` to look for one; `False` for plain connections.
Identity = str | os.PathLike[str] | Literal[False] | None

_REASONS = {
    "WRONG_VERSION_NUMBER": "the node does not use TLS: connect with `identity=False`, or enable [tls] on the node",
    "UNKNOWN_CA": "the node refused this certificate: it is not from a CA that the node trusts",
    "CERTIFICATE_EXPIRED": "the node refused this certificate: it has expired, or is not valid yet",
}


def discover(identity: Identity) -> Path | None:
    """The named file, else that of `DRACHMA_IDENTITY`, else the owner's if it exists."""
    if identity is False:
        return None
    if identity is None:
        identity = os.environ.get("DRACHMA_IDENTITY") or (OWNER if OWNER.exists() else None)
    return None if identity is None else Path(identity).absolute()


class Credentials:
    """The current contents of an identity file."""

    def __init__(self, file: Path) -> None:
        """Reads the file. Only its CAs are trusted, not those of the system."""
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.minimum_version = ssl.TLSVersion.TLSv1_3
        self.context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        try:
            _check_protection(file)
            domain = re.search(r"^Domain:(.*)$", file.read_text(errors="replace"), re.MULTILINE)
            # Without a password, OpenSSL would ask for one on the terminal.
            self.context.load_cert_chain(file, password="")
            self.context.load_verify_locations(file)
        except ssl.SSLError as error:
            raise IdentityError(f"{file}: expected an unencrypted key, its certificate, and the CA's") from error
        except OSError as error:
            raise IdentityError(f"{file}: cannot read it: {error.strerror}") from error
        self._domain = domain[1].strip().lower() if domain else "drachma"

    def name(self, node: int | None) -> str:
        """The name in the certificate of a node, or of every node."""
        return f"node.{self._domain}" if node is None else f"n{node}.node.{self._domain}"

    def check(self, address: str, certificate: dict[str, Any], node: int | None) -> None:
        """Requires the exact name, because OpenSSL also accepts wildcards and common names."""
        names = [name.lower() for kind, name in certificate.get("subjectAltName", ()) if kind == "DNS"]
        if self.name(node) not in names:
            raise IdentityError(f"{address}: the node's certificate lacks the exact name {self.name(node)}")


def _check_protection(file: Path) -> None:
    found = file.stat()
    if not stat.S_ISREG(found.st_mode) or found.st_size > LARGEST_FILE:
        raise IdentityError(f"{file}: expected a regular file of at most 1 MiB")
    if os.name != "posix":
        return
    if found.st_uid not in (os.geteuid(), 0):
        raise IdentityError(f"{file}: it belongs to another user: change its owner with `chown`")
    # Root shares a key with a service through a group, as Kubernetes does.
    if found.st_mode & (0o066 if found.st_uid == os.geteuid() else 0o026):
        raise IdentityError(f"{file}: other users can access it: run `chmod 600` on it")


def explain(error: Exception) -> str | None:
    """Why a handshake failed; `None` if the cause is the network, so that a retry may succeed."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the node's certificate is not trusted: {error.verify_message}. Is this another cluster's identity?"
    if type(error) is not ssl.SSLError or "EOF" in str(error):
        return None
    known = (text for reason, text in _REASONS.items() if reason in str(error))
    return next(known, f"the TLS handshake failed: {error}")
