"""A certificate authority for local clusters and tests, on top of `openssl`. Its keys are on P-256, which takes milliseconds."""

import os
import secrets
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

LOOPBACK = ("DNS:localhost", "IP:127.0.0.1")
YEAR = 365
EC_KEY = ("-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256")
RSA_KEY = ("-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048")


def openssl(*arguments: str | Path, given: str = "") -> str:
    """Runs `openssl` with `given` as its input, and returns its output."""
    done = subprocess.run(["openssl", *arguments], input=given, capture_output=True, text=True, timeout=120)
    if done.returncode != 0:
        raise RuntimeError(f"openssl {arguments[0]} failed: {done.stderr}")
    return done.stdout


def write_private(path: Path, text: str) -> Path:
    """Replaces a file atomically with one that only its owner can read. A node that reloads it never sees a part."""
    part = path.with_name(f"{path.name}.part")
    with open(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(text)
    return part.replace(path)


@dataclass(frozen=True)
class Identity:
    """A key with its certificate, as PEM files."""

    name: str
    key: Path
    certificate: Path
    # The key and the certificate in one file, which Kafka calls a key store of the type PEM.
    keystore: Path

    @property
    def principal(self) -> str:
        """The principal without mapping rules, if the certificate has the default subject."""
        return f"User:CN={self.name}"

    def pkcs12(self, password: str) -> Path:
        """Writes the key and the certificate as a PKCS12 store."""
        path = self.keystore.with_suffix(".p12")
        openssl("pkcs12", "-export", "-in", self.keystore, "-name", self.name, "-passout", "stdin", "-out", path, given=password + "\n")
        return path


class Authority:
    """A self-signed CA with its files in `directory`. An existing one of this name is used again."""

    def __init__(self, directory: Path, name: str = "ca") -> None:
        self.directory = directory
        self.key, self.certificate = directory / f"{name}.key", directory / f"{name}.crt"
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not self.certificate.exists():
            write_private(self.key, openssl("genpkey", *EC_KEY))
            openssl("req", "-x509", "-config", os.devnull, "-key", self.key, "-subj", f"/CN={name}", "-days", str(10 * YEAR),
                    "-addext", "basicConstraints=critical,CA:TRUE", "-addext", "keyUsage=critical,keyCertSign,cRLSign",
                    "-addext", "subjectKeyIdentifier=hash", "-out", self.certificate)

    def issue(self, name: str, *, subject: str | None = None, hosts: Sequence[str] = LOOPBACK, days: int = YEAR,
              usage: str = "serverAuth,clientAuth", algorithm: Sequence[str] = EC_KEY) -> Identity:
        """Writes NAME.key, NAME.crt and NAME.pem, in place of earlier ones. With `days=-1` the certificate has expired."""
        identity = Identity(name, *(self.directory / f"{name}.{suffix}" for suffix in ("key", "crt", "pem")))
        key = openssl("genpkey", *algorithm)
        write_private(identity.key, key)
        extensions = ["basicConstraints=CA:FALSE", "keyUsage=critical,digitalSignature", f"extendedKeyUsage={usage}"]
        extensions += [f"subjectAltName={','.join(hosts)}"] if hosts else []
        request = openssl("req", "-new", "-config", os.devnull, "-utf8", "-key", identity.key, "-subj", subject or f"/CN={name}",
                          *(word for extension in extensions for word in ("-addext", extension)))
        certificate = openssl("x509", "-req", "-CA", self.certificate, "-CAkey", self.key, "-copy_extensions", "copy", "-days", str(days),
                              "-set_serial", str(secrets.randbits(63) + 1), given=request)
        write_private(identity.certificate, certificate)
        write_private(identity.keystore, key + certificate)
        return identity
