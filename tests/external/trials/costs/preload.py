"""Runs the program under test with the C libraries of this folder."""

import shlex
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def preloading(duramen: str, source: str, **macros: object) -> Iterator[str]:
    """Compiles a library, and yields a wrapper of the program that preloads it. A path becomes a macro's string."""
    with tempfile.TemporaryDirectory() as directory:
        library = Path(directory, "library.so")
        flags = ["-O2", "-shared", "-fPIC", "-Wall", "-Wextra", "-Werror"]
        flags += [f'-D{name}="{it}"' if isinstance(it, Path) else f"-D{name}={it}" for name, it in macros.items()]
        subprocess.run(["cc", *flags, "-o", library, Path(__file__).with_name(source)], check=True)
        wrapper = Path(directory, "duramen")
        wrapper.write_text(f'#!/bin/sh\nLD_PRELOAD="$LD_PRELOAD {library}" exec {shlex.quote(duramen)} "$@"\n')
        wrapper.chmod(0o755)
        yield str(wrapper)


@contextmanager
def with_slow_syncs(duramen: str, sync_ms: int) -> Iterator[tuple[str, Path]]:
    """Yields a wrapper of the program, and a file whose creation makes each of its syncs `sync_ms` longer."""
    with tempfile.TemporaryDirectory() as directory:
        switch = Path(directory, "switch")
        with preloading(duramen, "slow_syncs.c", SYNC_MS=sync_ms, SWITCH_FILE=switch) as wrapper:
            yield wrapper, switch
