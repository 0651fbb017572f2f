"""What `wheel` and `npm` share: their arguments, the platforms, and the version."""

import re
import struct
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

ROOT = Path(__file__).resolve().parents[2]
PLATFORMS = ("linux-x86_64", "linux-arm64", "macos-x86_64", "macos-arm64")

ELF_64_LITTLE_ENDIAN = b"\x7fELF\x02\x01"
ELF_MACHINES = {62: "linux-x86_64", 183: "linux-arm64"}
ELF_INTERPRETER = 3
MACH_O_64 = b"\xcf\xfa\xed\xfe"
MACH_O_PROCESSORS = {0x0100_0007: "macos-x86_64", 0x0100_000C: "macos-arm64"}
HEADER_BYTES = 64


@dataclass(frozen=True)
class Build:
    program: bytes
    platform: str
    out: Path
    version: str


def fail(reason: str) -> NoReturn:
    sys.exit(f"{Path(sys.argv[0]).name}: {reason}")


def read_arguments() -> Build:
    """Reads PROGRAM PLATFORM OUT, and creates OUT."""
    supported = ", ".join(PLATFORMS)
    if len(sys.argv) != 4:
        fail(f"usage: {sys.argv[0]} PROGRAM PLATFORM OUT, where PLATFORM is one of {supported}")
    path, platform, out = sys.argv[1:]
    if platform not in PLATFORMS:
        fail(f"there are no packages for {platform}; the platforms are {supported}")
    try:
        program = Path(path).read_bytes()
    except OSError as error:
        fail(f"cannot read {path}: {error.strerror}; build it with cargo build --release")
    if (found := platform_of(program)) != platform:
        fail(f"{path} is no program for {platform}" + (f", but one for {found}" if found else ""))
    Path(out).mkdir(parents=True, exist_ok=True)
    return Build(program, platform, Path(out), toml_string(ROOT / "Cargo.toml", "version"))


def toml_string(file: Path, key: str) -> str:
    """The first string of that key. Python 3.10 has no reader of TOML."""
    found = re.search(rf'^{key} = "(.*)"$', file.read_text(encoding="utf-8"), re.MULTILINE)
    return found[1] if found else fail(f"{file} has no {key}")


def platform_of(program: bytes) -> str | None:
    if len(program) < HEADER_BYTES:
        return None
    if program.startswith(ELF_64_LITTLE_ENDIAN):
        return ELF_MACHINES.get(struct.unpack_from("<H", program, 18)[0])
    if program.startswith(MACH_O_64):
        return MACH_O_PROCESSORS.get(struct.unpack_from("<I", program, 4)[0])
    return None


def needs_shared_libraries(elf: bytes) -> bool:
    """Whether one of its program headers names a dynamic linker."""
    (start,) = struct.unpack_from("<Q", elf, 32)
    size, count = struct.unpack_from("<HH", elf, 54)
    return any(struct.unpack_from("<I", elf, start + n * size)[0] == ELF_INTERPRETER for n in range(count))
