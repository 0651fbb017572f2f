"""Where the program is, and which variables it gets."""

import os
import shutil

PLATFORMS = "Linux and macOS, on x86-64 and arm64"


def find_program(binary: str) -> str:
    """The absolute path. For the plain name `duramen`, the program of the wheel comes before that in `PATH`."""
    program = (_of_wheel() if binary == "duramen" else None) or shutil.which(binary)
    if program is None:
        raise FileNotFoundError(
            f"there is no program {binary!r}: install the wheel duramen-bin from its file (for {PLATFORMS}), "
            "put the program in PATH, or give pytest --duramen=PATH"
        )
    return os.path.abspath(program)


def neutral_environment() -> dict[str, str]:
    """The variables of this process without those of duramen, which were meant for another node or for a client."""
    return {name: value for name, value in os.environ.items() if not name.startswith("DURAMEN_")}


def _of_wheel() -> str | None:
    # Imported late: it takes longer than all of this package.
    from importlib import metadata

    for wheel in metadata.distributions(name="duramen-bin"):
        listed = [str(file.locate()) for file in wheel.files or () if file.name == "duramen"]
        # `pip install --target` moves the program here, and leaves the list of files as it was.
        for path in [str(wheel.locate_file("bin/duramen")), *listed]:
            if shutil.which(path):
                return path
    return None
