"""A file system on a device with the limited bandwidth and the latency of a cloud volume. Needs root.

nbdkit keeps the data in memory and applies the limits, nbdfuse presents it as a file, and a loop device turns that file
into a device. Unlike the limits of a cgroup, these also apply to write-back and to the file system's own journal.
"""

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from nodes import wait

SECTOR_BYTES = 512
# The bandwidth that an idle device saves up, in seconds.
BURST_SECONDS = 0.1
MKFS = {
    "ext4": ["mkfs.ext4", "-q", "-O", "has_journal", "-E", "lazy_itable_init=0,lazy_journal_init=0"],
    "xfs": ["mkfs.xfs", "-q"],
}


@dataclass(frozen=True)
class Volume:
    directory: Path
    device: Path

    def sync(self) -> None:
        subprocess.check_call(["sync", "--file-system", self.directory])

    def written_bytes(self) -> int:
        return int((Path("/sys/block") / self.device.name / "stat").read_text().split()[6]) * SECTOR_BYTES


@contextmanager
def volume(file_system: str, megabytes_per_second: int, write_latency_ms: int) -> Iterator[Volume]:
    """Mounts a new volume. Processes that use it must have exited when the block ends."""
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        image, limited, ready, directory = (scratch / name for name in ("image", "limited", "ready", "mounted"))
        with image.open("wb") as file:
            file.truncate(2 << 30)
        subprocess.check_call([*MKFS[file_system], image])

        limited.touch()
        server = ["nbdkit", "--single", "--filter=delay", "--filter=rate", "file", str(image)]
        server += [f"rate={megabytes_per_second * 8_000_000}", f"burstiness={BURST_SECONDS}"]
        server += [f"delay-write={write_latency_ms}ms"]
        stack.enter_context(subprocess.Popen(["nbdfuse", f"--pidfile={ready}", limited, "--command", *server]))
        stack.callback(subprocess.call, ["umount", "--lazy", limited])
        wait("nbdfuse serves the image", 30, ready.exists)

        attach = ["losetup", "--find", "--show", "--direct-io=on", str(limited)]
        device = Path(subprocess.check_output(attach, text=True).strip())
        stack.callback(subprocess.check_call, ["losetup", "--detach", device])
        directory.mkdir()
        subprocess.check_call(["mount", device, directory])
        stack.callback(subprocess.check_call, ["umount", directory])
        yield Volume(directory, device)
