# shellcheck shell=bash
# Checks `duramen mcp` with the protocol's official Python client on three nodes: every tool, four staged faults, and
# that nothing changes without the flag or without permission. Takes 1 to 2 minutes.
# The full disk is a small tmpfs in a mount namespace; where that cannot be had, the script says so and leaves it out.
source tests/external/lib.sh
find_program
unset_duramen_variables
python_tools
make_work_directory

mkdir "$work/small"
mount=(mount -t tmpfs -o size=128m small "$work/small")
if unshare -rm "${mount[@]}" 2>/dev/null; then
  unshare -rm bash -c "${mount[*]@Q}"' && exec "$@"' - python tests/external/mcp/check.py "$duramen" "$work"
else
  python tests/external/mcp/check.py "$duramen" "$work"
fi
echo "mcp: ok"
