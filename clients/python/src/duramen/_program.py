"""Where the program is, and which variables it gets."""

import os
import shutil
from collections.abc import Iterable, Mapping, Sequence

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


def check_strings(name: str, values: object) -> None:
    """Raises `TypeError` unless the argument `name` is a list of strings. Paths count as strings."""
    if isinstance(values, str | Mapping) or not isinstance(values, Iterable):
        raise TypeError(f"{name} must be a list of strings, not {values!r}")
    for value in values if isinstance(values, Sequence) else ():
        if not isinstance(value, str | os.PathLike):
            raise TypeError(f"{name} must be a list of strings, but has {value!r}")


def node_environment(env: Mapping[str, str]) -> dict[str, str]:
    """The variables for nodes that are given `env`. A misspelt `DURAMEN_` variable keeps them from starting."""
    given: object = env
    if not isinstance(given, Mapping):
        raise TypeError(f"env must be a dict of strings, not {env!r}")
    for name, value in given.items():
        if not isinstance(name, str) or not isinstance(value, str | os.PathLike):
            text = str(value).lower() if isinstance(value, bool) else str(value)
            raise TypeError(f"env must be a dict of strings, but has {name!r}: {value!r}; write {text!r}")
    return {**neutral_environment(), "DURAMEN_REJECT_UNKNOWN_VARIABLES": "true", **env}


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
