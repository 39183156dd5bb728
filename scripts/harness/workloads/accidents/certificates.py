"""Certificate authorities for the peer port."""

import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from harness.cluster import run_ringfort

CERTIFICATE, KEY, CA = "server.crt", "server.key", "ca.crt"
# `openssl ca` is the only command that takes both dates in every version of OpenSSL.
OPENSSL_CONFIG = """\
[ca]
default_ca = own
[own]
database = index.txt
serial = serial.txt
new_certs_dir = .
default_md = sha256
policy = names
unique_subject = no
x509_extensions = extensions
[names]
commonName = supplied
[extensions]
extendedKeyUsage = serverAuth, clientAuth
subjectAltName = {names}
"""


class Authority:
    """A new CA, and one certificate for all of `names`."""

    def __init__(self, directory: Path, names: Sequence[str]) -> None:
        self.directory, self.names = directory, names
        run_ringfort("cert", "new", "--dir", str(directory), *[word for name in names for word in ("--host", name)])

    def files(self, *names: str) -> dict[str, str]:
        """The contents by file name."""
        return {name: (self.directory / name).read_text() for name in names}

    def expiring_in(self, seconds: float) -> dict[str, str]:
        """As `files`, for another certificate and its key. It has been valid for a week."""
        (self.directory / "openssl.cnf").write_text(OPENSSL_CONFIG.format(names=", ".join(f"DNS:{name}" for name in self.names)))
        (self.directory / "index.txt").touch()
        start, end = (time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + offset)) for offset in (-7 * 86400, seconds))
        self._openssl("req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -keyout dated.key -out dated.csr")
        self._openssl(f"ca -batch -notext -config openssl.cnf -create_serial -cert {CA} -keyfile ca.key -startdate {start} -enddate {end} "
                      "-in dated.csr -out dated.crt")
        return dict(zip((CERTIFICATE, KEY), self.files("dated.crt", "dated.key").values(), strict=True))

    def _openssl(self, arguments: str) -> None:
        subprocess.run(["openssl", *arguments.split()], cwd=self.directory, capture_output=True, check=True)
