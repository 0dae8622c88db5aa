"""An OAuth provider on the loopback interface: it publishes keys, and signs tokens with `openssl`."""

import base64
import contextlib
import json
import re
import ssl
import subprocess
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from certificates import RSA_KEY, openssl, write_private

ISSUER, AUDIENCE = "https://idp.test/realms/norn", "norn"


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Key:
    def __init__(self, directory, algorithm, name=None):
        self.algorithm, self.id = algorithm, name or algorithm
        family, bits = algorithm[:2], "256" if algorithm == "none" else algorithm[2:]
        kind = {"ES": ("-algorithm", "EC", "-pkeyopt", f"ec_paramgen_curve:P-{bits}"), "Ed": ("-algorithm", "ED25519")}.get(family, RSA_KEY)
        self.path = write_private(directory / f"{self.id}.key", openssl("genpkey", *kind))
        self.jwk = {"kid": self.id, "use": "sig", "alg": algorithm}
        public = base64.b64decode("".join(openssl("pkey", "-in", self.path, "-pubout").splitlines()[1:-1]))
        if family == "ES":
            size = int(bits) // 8
            self.jwk |= {"kty": "EC", "crv": f"P-{bits}", "x": encode(public[-2 * size:-size]), "y": encode(public[-size:])}
        elif family == "Ed":
            self.jwk |= {"kty": "OKP", "crv": "Ed25519", "x": encode(public[-32:])}
        else:
            modulus = re.sub(r"Modulus=|\s", "", openssl("rsa", "-in", self.path, "-noout", "-modulus"))
            self.jwk |= {"kty": "RSA", "n": encode(bytes.fromhex(modulus)), "e": "AQAB"}

    def token(self, subject="alice", algorithm=None, **claims):
        algorithm, now = algorithm or self.algorithm, int(time.time())
        claims = {"iss": ISSUER, "aud": AUDIENCE, "sub": subject, "iat": now, "exp": now + 3600, **claims}
        signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": algorithm, "kid": self.id}, claims))
        family, bits = algorithm[:2], "256" if algorithm == "none" else algorithm[2:]
        digest = [] if family == "Ed" else ["-digest", f"sha{bits}"]
        padding = ["-pkeyopt", "rsa_padding_mode:pss", "-pkeyopt", "rsa_pss_saltlen:digest"] if family == "PS" else []
        # OpenSSL signs only files with Ed25519.
        with tempfile.NamedTemporaryFile(buffering=0) as message:
            message.write(signed.encode())
            command = ["openssl", "pkeyutl", "-sign", "-rawin", "-in", message.name, "-inkey", self.path, *digest, *padding]
            signature = subprocess.run(command, capture_output=True, check=True, timeout=60).stdout
        if family == "ES":
            # A sequence of two integers in DER.
            numbers = signature[4:4 + signature[3]], signature[6 + signature[3]:]
            signature = b"".join(int.from_bytes(number).to_bytes(int(bits) // 8) for number in numbers)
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


@contextlib.contextmanager
def token_endpoint(respond):
    """Yields the URL of an endpoint without TLS. `respond` gets a request's headers and body, and returns a status and a JSON value."""

    class TokenHandler(BaseHTTPRequestHandler):
        def do_POST(self):
            status, response = respond(self.headers, self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(response).encode())

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), TokenHandler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
