"""What an operator may do to the files of a replica while its node is stopped."""

import random
import shutil
from pathlib import Path

SCOPES = ("file", "segment", "first segments", "last segments", "directory")
HARMS = ("remove", "empty", "truncate", "older copy")


def chosen_files(log: Path, scope: str, rng: random.Random) -> list[Path]:
    """The files of a log that a scope includes, around a random one."""
    files = sorted(log.iterdir())
    numbered = [file for file in files if file.stem.isdigit()]
    stem = rng.choice([file.stem for file in numbered if file.suffix == ".log"])
    return {
        "file": [rng.choice(files)],
        "segment": [file for file in numbered if file.stem == stem],
        "first segments": [file for file in numbered if file.stem <= stem],
        "last segments": [file for file in numbered if file.stem >= stem],
        "directory": files,
    }[scope]


def damage(log: Path, older: Path, scope: str, harm: str, rng: random.Random) -> str:
    """Damages the log in the directory `log`, of which `older` is an earlier copy. Returns a description."""
    files = chosen_files(log, scope, rng)
    if scope == "directory" and harm != "truncate":
        shutil.rmtree(log)
        if harm == "empty":
            log.mkdir()
        elif harm == "older copy":
            shutil.copytree(older, log)
        return f"{harm}: {log}"
    for file in files:
        if harm == "remove" or harm == "older copy" and not (older / file.name).exists():
            file.unlink()
        elif harm == "older copy":
            shutil.copy(older / file.name, file)
        else:
            content = file.read_bytes()
            file.write_bytes(content[: rng.randrange(len(content) or 1)] if harm == "truncate" else b"")
    return f"{harm}: {log}/{{{','.join(file.name for file in files)}}}"
