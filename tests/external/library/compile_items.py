"""Checks that a program can still name every item in items/*.txt. Signatures are not compared.

usage: python3 compile_items.py [LIBRARY]

LIBRARY is a libduramen-HASH.rmeta or .rlib in Cargo's `deps` folder. Without it, Cargo checks the
source tree first.

Each line of a list has a path below `duramen`, followed by the item's members:

    .name        a field
    Name{a,b}    a variant, with its named fields
    ::name       a method, or an associated function or constant
    =Name        an associated type
"""

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

# "Type annotations needed": the member exists, but is generic or belongs to a trait.
INFERENCE_ERRORS = {"E0282", "E0283", "E0284", "E0790"}


@dataclass(frozen=True)
class Probe:
    """One line of Rust that names an item or a member."""

    subject: str
    code: str


def identifier(name: str) -> str:
    """Escapes a member's name, which may be a keyword such as `type`, or an index in a tuple."""
    return name if name.isdigit() else f"r#{name}"


def member_probe(path: str, member: str) -> Probe:
    """Returns the probe for a member of the item at `path`."""
    if member.startswith("::"):
        code = f"let _ = {path}::{identifier(member[2:])};"
    elif member.startswith("."):
        field = identifier(member[1:])
        code = f"let _ = |value @ {path} {{ .. }}| {{ let _ = value.{field}; }};"
    elif member.startswith("="):
        code = f"fn bounded<T: {path}>(_: &T::{member[1:]}) {{}}"
    else:
        variant, fields = member.removesuffix("}").split("{")
        patterns = "".join(f"{identifier(field)}: _, " for field in fields.split(",") if field)
        code = f"let _ = |value| matches!(value, {path}::{variant} {{ {patterns}.. }});"
    return Probe(f"{path} {member}", code)


def read_probes() -> Iterator[Probe]:
    for item_list in sorted((Path(__file__).parent / "items").iterdir()):
        for line in item_list.read_text(encoding="utf-8").splitlines():
            if not line or line.startswith("#"):
                continue
            path, *members = f"duramen::{line}".split()
            yield Probe(path, f"use {path} as _;")
            for member in members:
                yield member_probe(path, member)


def check_source_tree() -> Path:
    """Returns the library's metadata. The check `release-types` compiles with the same options."""
    command = ["cargo", "check", "--locked", "--lib", "--message-format=json-render-diagnostics"]
    command += ["--config", "profile.dev.debug-assertions=false"]
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    for message in map(json.loads, output.splitlines()):
        if message["reason"] == "compiler-artifact" and message["target"]["name"] == "duramen":
            return Path(message["filenames"][0])
    sys.exit("library: cargo check did not report the crate duramen")


def compile_probes(probes: list[Probe], library: Path) -> dict[Probe, str]:
    """Returns the compiler's error for each probe that fails."""
    # Each probe has its own function, so that one error cannot hide another.
    lines = [f"fn probe_{index}() {{ {probe.code} }}" for index, probe in enumerate(probes)]
    with tempfile.TemporaryDirectory() as directory:
        command = ["rustc", "-", "--edition=2024", "--crate-type=lib", "--emit=metadata"]
        command += ["--error-format=json", "--cap-lints=allow", "--out-dir", directory]
        command += ["--extern", f"duramen={library}", "-L", f"dependency={library.parent}"]
        result = subprocess.run(command, input="\n".join(lines), capture_output=True, text=True)

    errors = {}
    for line in result.stderr.splitlines():
        if not line.startswith("{"):
            sys.exit(f"library: rustc failed: {line}")
        diagnostic = json.loads(line)
        code = diagnostic["code"]
        if code and code["code"] in INFERENCE_ERRORS:
            continue
        for span in diagnostic["spans"]:
            if span["file_name"] == "<anon>":
                errors[probes[span["line_start"] - 1]] = diagnostic["message"]
    return errors


def main() -> None:
    library = Path(sys.argv[1]) if len(sys.argv) > 1 else check_source_tree()
    if not library.is_file():
        sys.exit(f"library: there is no file {library}\n\n{__doc__}")
    probes = list(dict.fromkeys(read_probes()))
    # Inference errors always make rustc fail. This last probe's error shows that it got to the end.
    canary = member_probe("duramen::node::Node", "::method_that_does_not_exist")
    errors = compile_probes([*probes, canary], library)
    has_checked_all = errors.pop(canary, None) is not None

    for probe, message in errors.items():
        print(f"{probe.subject}: {message}", file=sys.stderr)
    if errors:
        sys.exit(
            "library: the released names above no longer compile. Restore them, or add aliases "
            "to their crate's src/deprecated.rs"
        )
    if not has_checked_all:
        sys.exit("library: rustc stopped before it had checked all names")
    print(f"library: all {len(probes)} released names compile")


if __name__ == "__main__":
    main()
