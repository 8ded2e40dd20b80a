"""Certificates and revocation lists for PostgreSQL, made by `openssl` in the server's folder."""

import pathlib
import subprocess

from support.postgres import Postgres

AUTHORITY = "basicConstraints=critical,CA:TRUE"
SERVER = "basicConstraints=CA:FALSE"
EC = "ec -pkeyopt ec_paramgen_curve:P-256"


class Certificates:
    """Each has a name, and the files NAME.crt and NAME.key."""

    def __init__(self, postgres: Postgres, name: str) -> None:
        self.postgres, self.folder = postgres, postgres.folder / name
        postgres.run("mkdir", name)
        # For the extensions that name a directory, as in `dirName:shop`.
        (self.folder / "sections.conf").write_text("[shop]\nO = Shop\n[sales]\nO = Shop\nOU = Sales\n")
        # From version 3.2 on, OpenSSL must be asked for X.509 version 1.
        usage = subprocess.run(["openssl", "req", "-help"], capture_output=True, text=True, check=True)
        self.version_1 = "-x509v1" if "-x509v1" in usage.stdout + usage.stderr else ""

    def openssl(self, arguments: str) -> None:
        """`@` at the start of a word stands for the folder."""
        self.postgres.run("openssl", *(f"{self.folder}/{word[1:]}" if word.startswith("@") else word for word in arguments.split()))

    def as_authority(self, name: str, arguments: str) -> None:
        """Runs `openssl ca` with an empty database."""
        settings = f"database = {self.folder}/index\nserial = {self.folder}/serial\nnew_certs_dir = {self.folder}\ncopy_extensions = copy\n"
        text = f"[ca]\ndefault_ca = own\n[own]\n{settings}default_md = sha256\npolicy = any\n[any]\nCN = supplied\n"
        (self.folder / "ca.conf").write_text(text)
        self.postgres.run("truncate", "-s", "0", self.folder / "index")
        for command in arguments.split(";"):
            self.openssl(f"ca -batch -config @ca.conf -cert @{name}.crt -keyfile @{name}.key {command}")

    def make(self, name: str, issuer: str = "", *extensions: str, subject: str = "", key: str = EC, is_expired: bool = False) -> str:
        """Without an issuer it is self-signed, and without extensions of version 1. Returns the name.

        `subject` is a common name, or a whole one such as /O=Shop/CN=db.
        """
        subject = subject if subject.startswith("/") else f"/CN={subject or name}"
        request = f"req -config @sections.conf -nodes -newkey {key} -subj {subject} -keyout @{name}.key "
        request += " ".join(f"-addext {extension}" for extension in extensions)
        if is_expired:
            self.openssl(f"{request} -out @{name}.csr")
            dates = "-startdate 20200101000000Z -enddate 20200102000000Z"
            signer = "" if issuer else "-selfsign"
            self.as_authority(issuer or name, f"-rand_serial -notext -in @{name}.csr -out @{name}.crt {dates} {signer}")
        else:
            signer = f"-CA @{issuer}.crt -CAkey @{issuer}.key" if issuer else ""
            self.openssl(f"{request} -x509 {'' if extensions else self.version_1} {signer} -out @{name}.crt")
        return name

    def revocations(self, name: str, issuer: str, *revoked: str, dates: str = "-crldays 2") -> None:
        """Makes NAME.crl."""
        self.as_authority(issuer, ";".join([*(f"-revoke @{one}.crt" for one in revoked), f"-gencrl {dates} -out @{name}.crl"]))

    def joined(self, *files: str) -> pathlib.Path:
        path = self.folder / "+".join(files)
        if len(files) > 1:
            path.write_text("".join((self.folder / file).read_text() for file in files))
        return path

    def serving(self, name: str, *chain: str) -> dict[str, str]:
        """The settings of a server with this certificate."""
        file = self.joined(*(f"{one}.crt" for one in (name, *chain)))
        return {"ssl": "on", "ssl_cert_file": str(file), "ssl_key_file": f"{self.folder}/{name}.key"}
