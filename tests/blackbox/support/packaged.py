"""The packages and the image's entry point, without installing either."""

import fcntl
import os
import subprocess

from broker import NORN, ROOT

DEPLOY = ROOT / "deploy"


def built_packages(tmp_path_factory):
    """The directory with the packages of the binary under test. All workers of a run share it, since packing is slow."""
    base = tmp_path_factory.getbasetemp()
    shared = base.parent if "PYTEST_XDIST_WORKER" in os.environ else base
    with open(shared / "packages.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (shared / "packages/SHA256SUMS").exists():
            subprocess.run([DEPLOY / "package.sh", NORN, shared / "packages"], check=True, timeout=800)
    return shared / "packages"


def defaults_of_image(data, volume="", **variables):
    """The settings that the entry point passes on, with `data` in the place of /data and of mounted settings."""
    script = (DEPLOY / "entrypoint.sh").read_text().replace("-e /data/", f"-e {data}/").replace("/mnt/shared/config", str(data))
    script = script.replace("/usr/local/bin/norn", "env").replace("/usr/local/share/norn", str(DEPLOY))
    script = f'mountpoint() {{ [ "$2" = "{volume}" ]; }}\n{script}'
    printed = subprocess.check_output(["sh", "-c", script], env={"PATH": os.defpath, **variables}, text=True, timeout=60)
    pairs = (line.split("=", 1) for line in printed.splitlines() if line.startswith("NORN_"))
    return {name: value for name, value in pairs if value}
