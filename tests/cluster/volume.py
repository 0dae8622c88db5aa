"""Real file systems on loop devices, optionally with the limits of a cloud volume.

They need root and xfsprogs. Limits also need a C compiler and libfuse3-dev.
"""

import contextlib
import errno
import fcntl
import os
import struct
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

# Lazy initialisation would write to the volume during a measurement.
MKFS = {"xfs": ["mkfs.xfs", "-q", "-K"], "ext4": ["mkfs.ext4", "-q", "-E", "nodiscard,lazy_itable_init=0"]}
# XFS_IOC_GOINGDOWN and EXT4_IOC_SHUTDOWN have the same number and flags.
IOC_SHUTDOWN = 0x8004587D
NOLOGFLUSH = 2
RELEASE_TIMEOUT_S = 60


@dataclass(frozen=True)
class Limits:
    """The limits of an emulated volume. The defaults are those of AWS's gp3."""

    operations_per_s: int = 3000
    mib_per_s: int = 125
    latency_us: int = 800


@dataclass(frozen=True)
class Volume:
    """The file system of the loop device `device`, whose content is the file `image`, mounted at `path`."""

    path: Path
    device: Path
    image: Path

    def mount(self) -> None:
        run("mount", "-o", "noatime", self.device, self.path)

    def unmount(self) -> None:
        # Even a stat of the directory fails on an XFS that is shut down.
        lookup = subprocess.run(["findmnt", "--source", self.device], stdout=subprocess.DEVNULL)
        if lookup.returncode == 0:
            run("umount", self.path)

    def remount(self) -> None:
        """Drops the page cache, and recovers the file system's log, as a reboot does. No process may have a file open."""
        self.unmount()
        # A container that has started meanwhile keeps a copy of the mount. Mounting would then return the same, unrecovered instance.
        deadline = time.monotonic() + RELEASE_TIMEOUT_S
        while self.is_in_use():
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.device} is still mounted in another mount namespace")
            time.sleep(0.05)
        self.mount()

    def is_in_use(self) -> bool:
        try:
            os.close(os.open(self.device, os.O_RDONLY | os.O_EXCL))
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
            return True
        return False

    def cut_power(self) -> None:
        """Shuts the file system down without writing any dirty data or its log. All I/O fails until `remount`."""
        directory = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # The ioctl stops whichever file system has the directory. Without this mount, that is one of the machine's own.
            is_on_device = os.fstat(directory).st_dev == self.device.stat().st_rdev
            if not is_on_device or self.backing_file() != self.image:
                raise RuntimeError(f"{self.path} is not the loop mount of {self.image}")
            fcntl.ioctl(directory, IOC_SHUTDOWN, struct.pack("I", NOLOGFLUSH))
        finally:
            os.close(directory)

    def backing_file(self) -> Path:
        return Path(Path("/sys/block", self.device.name, "loop/backing_file").read_text().removesuffix("\n"))


@contextlib.contextmanager
def mounted(folder: Path, file_system: str, gib: int, limits: Limits | None = None) -> Iterator[Volume]:
    """Creates `folder`, and mounts a new volume in it. A volume with limits takes its whole size in memory."""
    path = folder.resolve() / "mount"
    path.mkdir(parents=True)
    image = path.with_name("image")
    image.touch()

    with contextlib.ExitStack() as undo:
        undo.callback(image.unlink)
        if limits:
            undo.enter_context(emulated(image, gib, limits))
        else:
            os.truncate(image, gib << 30)

        # The page cache of the image would hide the limits.
        direct_io = "on" if limits else "off"
        device = Path(run("losetup", "--find", "--show", f"--direct-io={direct_io}", image))
        undo.callback(run, "losetup", "--detach", device)
        if limits:
            # 128 KiB, as the manual advises. The kernel's own choice varies, and decides how much a cold read delays fsyncs.
            run("blockdev", "--setra", "256", device)
        run(*MKFS[file_system], device)

        volume = Volume(path, device, image)
        undo.callback(volume.unmount)
        volume.mount()
        yield volume


@contextlib.contextmanager
def emulated(image: Path, gib: int, limits: Limits) -> Iterator[None]:
    """Lets volume.c serve the file `image`."""
    program = image.with_name("volume")
    run("cc", "-std=c23", "-O2", "-o", program, Path(__file__).with_suffix(".c"), "-lfuse3", "-lm", "-pthread")

    # The volume must not wait for a core behind its users. In a session of its own, it outlives Ctrl-C until they have ended.
    arguments = [image, gib, limits.operations_per_s, limits.mib_per_s, limits.latency_us]
    command = ["nice", "-n", "-15", str(program), *map(str, arguments)]
    server = subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True)
    assert server.stdout
    with server.stdout:
        if not server.stdout.readline():
            raise RuntimeError(f"the emulated volume exited with status {server.wait()}")
    try:
        yield
    finally:
        # The kernel closes the image some time after it detaches the loop device.
        run("umount", "--lazy", image)
        server.wait(60)


def run(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()
