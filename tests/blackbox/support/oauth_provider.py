"""An OAuth provider on the loopback interface: it publishes keys, and signs tokens with `openssl`."""

import base64
import json
import re
import ssl
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from certificates import EC_KEY, RSA_KEY, openssl, write_private

ISSUER, AUDIENCE = "https://idp.test/realms/norn", "norn"


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Key:
    def __init__(self, directory, algorithm, name=None):
        self.algorithm, self.id = algorithm, name or algorithm
        is_ec = algorithm == "ES256"
        self.path = write_private(directory / f"{self.id}.key", openssl("genpkey", *(EC_KEY if is_ec else RSA_KEY)))
        self.jwk = {"kid": self.id, "use": "sig", "alg": algorithm}
        if is_ec:
            point = base64.b64decode("".join(openssl("pkey", "-in", self.path, "-pubout").splitlines()[1:-1]))[-64:]
            self.jwk |= {"kty": "EC", "crv": "P-256", "x": encode(point[:32]), "y": encode(point[32:])}
        else:
            modulus = re.sub(r"Modulus=|\s", "", openssl("rsa", "-in", self.path, "-noout", "-modulus"))
            self.jwk |= {"kty": "RSA", "n": encode(bytes.fromhex(modulus)), "e": "AQAB"}

    def token(self, subject="alice", algorithm=None, **claims):
        algorithm, now = algorithm or self.algorithm, int(time.time())
        claims = {"iss": ISSUER, "aud": AUDIENCE, "sub": subject, "iat": now, "exp": now + 3600, **claims}
        signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": algorithm, "kid": self.id}, claims))
        padding = ["-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:32"] if algorithm == "PS256" else []
        command = ["openssl", "dgst", "-sha256", "-sign", self.path, *padding]
        signature = subprocess.run(command, input=signed.encode(), capture_output=True, check=True, timeout=60).stdout
        if algorithm == "ES256":
            # A sequence of two integers in DER.
            numbers = signature[4:4 + signature[3]], signature[6 + signature[3]:]
            signature = b"".join(number.rjust(32, b"\0")[-32:] for number in numbers)
        return f"{signed}.{encode(signature)}"


class Provider(ThreadingHTTPServer):
    """Serves the JWKS of `keys` with HTTPS, or an error while it `is_down`."""

    def __init__(self, identity, keys):
        super().__init__(("127.0.0.1", 0), Handler)
        self.keys, self.is_down = keys, False
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(identity.keystore)
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.url = f"https://127.0.0.1:{self.server_port}/keys"

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


def jwks(keys):
    return json.dumps({"keys": [key.jwk for key in keys]})


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(503 if self.server.is_down else 200)
        self.end_headers()
        self.wfile.write(jwks(self.server.keys).encode())

    def log_message(self, *_):
        pass
