"""A MinIO server on the loopback interface, as the object store of tests and benchmarks."""

import contextlib
import http.client
import shutil
import ssl
import subprocess
from pathlib import Path

from certificates import Authority

from cluster import free_port, wait_for

BUCKET, REGION, KEY_ID, SECRET = "norn", "us-east-1", "test-key-id", "test-secret-key"


class S3Server:
    """It keeps its address and its objects from start to start. `settings` lead a broker to it. With an `authority` it uses TLS."""

    def __init__(self, program: str, directory: Path, authority: Authority | None = None) -> None:
        self.program, self.directory, self.address = program, directory, f"127.0.0.1:{free_port()}"
        self.bucket = directory / "data" / BUCKET
        self.bucket.mkdir(parents=True)
        self.settings = {
            "remote.log.storage.url": f"s3://{BUCKET}",
            "rsm.config.endpoint": f"http://{self.address}",
            "rsm.config.allow.http": "true",
            "rsm.config.region": REGION,
            "rsm.config.access.key.id": KEY_ID,
            "rsm.config.secret.access.key": SECRET,
        }
        # The only credentials that the next start accepts.
        self.key_id, self.secret = KEY_ID, SECRET
        self._tls: ssl.SSLContext | None = None
        if authority:
            self._use_tls(authority)

    def _use_tls(self, authority: Authority) -> None:
        identity = authority.issue("s3")
        certs = self.directory / "certs"
        certs.mkdir()
        shutil.copy(identity.certificate, certs / "public.crt")
        shutil.copy(identity.key, certs / "private.key")
        self._tls = ssl.create_default_context(cafile=authority.certificate)
        self.settings["rsm.config.endpoint"] = f"https://{self.address}"
        self.settings["rsm.config.ssl.ca.location"] = str(authority.certificate)
        del self.settings["rsm.config.allow.http"]

    def connect(self, timeout: float) -> http.client.HTTPConnection:
        if self._tls:
            return http.client.HTTPSConnection(self.address, timeout=timeout, context=self._tls)
        return http.client.HTTPConnection(self.address, timeout=timeout)

    def start(self) -> None:
        env = {"MINIO_ROOT_USER": self.key_id, "MINIO_ROOT_PASSWORD": self.secret, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
        options = ["--certs-dir", str(self.directory / "certs"), "--quiet", "--address", self.address]
        with open(self.directory / "log", "a") as log:
            command = [self.program, "server", str(self.bucket.parent), *options]
            self.process = subprocess.Popen(command, env={**env, "HOME": str(self.directory)}, stdout=log, stderr=log)
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(self.kill)
            wait_for(self._is_ready)
            on_failure.pop_all()

    def _is_ready(self) -> bool:
        if self.process.poll() is not None:
            raise SystemExit(f"MinIO has ended:\n{(self.directory / 'log').read_text()}")
        with contextlib.suppress(OSError), contextlib.closing(self.connect(timeout=5)) as connection:
            connection.request("GET", "/minio/health/cluster")
            return connection.getresponse().status == 200
        return False

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def records(self) -> list[str]:
        """The names of the objects with records. MinIO keeps a directory for each."""
        while True:
            with contextlib.suppress(FileNotFoundError):
                return sorted(str(path.parent.relative_to(self.bucket)) for path in self.bucket.glob("*/*/*/*.records/xl.meta"))

    def __enter__(self) -> S3Server:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
