"""The wheels as files: their tags, and the ways to install them. `.ci/check wheel` names the scripts and tools."""

import os
import struct
import sys
import zipfile
from pathlib import Path

import pytest

from support import output

WHEEL, UV, PACKAGES = (Path(os.environ[name]) for name in ("WHEEL_SCRIPT", "UV", "PACKAGES"))
FINDS_PROGRAM = "from duramen.testing import Cluster; Cluster().close()"


def elf(machine: int, segment: int) -> bytes:
    """The headers of a program with one segment: 1 is code, 3 names a dynamic linker."""
    return struct.pack("<18sH12xQ14xHH6xI52x", b"\x7fELF\x02\x01", machine, 64, 56, 1, segment)


def mach_o(processor: int) -> bytes:
    return struct.pack("<II56x", 0xFEEDFACF, processor)


def own_wheel() -> Path:
    (wheel,) = PACKAGES.glob("duramen_bin-*.whl")
    return wheel


@pytest.mark.parametrize(
    ("platform", "program", "tag"),
    [
        ("linux-x86_64", elf(62, 1), "manylinux_2_17_x86_64.musllinux_1_1_x86_64"),
        ("linux-x86_64", elf(62, 3), "linux_x86_64"),
        ("linux-arm64", elf(183, 1), "manylinux_2_17_aarch64.musllinux_1_1_aarch64"),
        ("macos-x86_64", mach_o(0x0100_0007), "macosx_11_0_x86_64"),
        ("macos-arm64", mach_o(0x0100_000C), "macosx_11_0_arm64"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_tag_says_where_the_program_runs(platform: str, program: bytes, tag: str, tmp_path: Path) -> None:
    (tmp_path / "program").write_bytes(program)
    output(sys.executable, WHEEL, tmp_path / "program", platform, tmp_path)
    assert any(tmp_path.glob(f"duramen_bin-*-py3-none-{tag}.whl"))


def test_a_wrong_platform_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "program").write_bytes(elf(62, 1))
    for platform, reason in [("windows-x86_64", "linux-arm64, macos-x86_64"), ("macos-x86_64", "one for linux")]:
        assert reason in output(sys.executable, WHEEL, tmp_path / "program", platform, tmp_path / "out", code=1)
    assert not (tmp_path / "out").exists()


def test_the_wheel_asks_no_registry_and_runs_no_code_at_startup() -> None:
    with zipfile.ZipFile(own_wheel()) as wheel:
        (metadata,) = (wheel.read(name) for name in wheel.namelist() if name.endswith("/METADATA"))
        assert b"Requires-Dist" not in metadata and b"import" not in wheel.read("duramen_bin.pth")


def test_uvx_runs_the_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UV_TOOL_DIR", str(tmp_path / "tools"))
    options = ["--offline", "--cache-dir", str(tmp_path), "--python", sys.executable]
    assert output(UV, "-q", "tool", "run", *options, "--from", own_wheel(), "duramen", "version").startswith("duramen")


def test_the_extra_installs_both_wheels_and_the_pure_one_can_go_again(tmp_path: Path) -> None:
    python = tmp_path / "bin/python"
    pip = [sys.executable, "-m", "pip", "--python", str(python)]
    output(sys.executable, "-m", "venv", "--without-pip", tmp_path)
    output(*pip, "install", "--no-index", "--find-links", PACKAGES, "duramen[node]")
    output(python, "-c", FINDS_PROGRAM)
    output(*pip, "uninstall", "--yes", "duramen")
    output(python, "-c", FINDS_PROGRAM)


def test_pytest_loads_the_plugin_once_from_both_wheels(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    target = tmp_path / "target"
    output(sys.executable, "-m", "pip", "install", "--no-index", "-f", PACKAGES, "--target", target, "duramen[node]")
    test = f"def test_it(duramen_cluster):\n    assert duramen_cluster.binary == {str(target / 'bin/duramen')!r}\n"
    (tmp_path / "test_it.py").write_text(test)
    monkeypatch.setenv("PYTHONPATH", str(target))
    output(sys.executable, "-m", "pytest", tmp_path / "test_it.py")
