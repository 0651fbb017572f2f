"""Installs the Debian package on three containers with systemd, by the commands that the manual prints.

usage: systemd.py PROGRAM DEBIAN-ROOT.tar PACKAGE.deb [STEP…]
"""

import os
import shutil
import sys
from pathlib import Path

from hosts import manual_block, run, run_steps, succeeds, until
from images import DEBIAN_IMAGE, import_debian, podman

DURAMEN, DEBIAN_ROOT, PACKAGE, *CHOSEN = sys.argv[1:]
MACHINES = {"n1": "10.77.0.11", "n2": "10.77.0.12", "n3": "10.77.0.13"}
SETTINGS = "/etc/duramen/node.toml"
# These units would reach beyond their container.
MASKED_UNITS = """systemd-sysctl.service systemd-binfmt.service proc-sys-fs-binfmt_misc.automount sys-kernel-debug.mount
    sys-kernel-tracing.mount apt-daily.timer apt-daily-upgrade.timer fstrim.timer e2scrub_all.timer"""


def shell(machine: str, script: str) -> list[str]:
    return ["podman", "exec", "--workdir=/share", machine, "bash", "-ec", script]


def on(machine: str, script: str) -> str:
    return run(*shell(machine, script)).strip()


def restarts(machine: str) -> int:
    return int(on(machine, "systemctl show --value -p NRestarts duramen"))


def until_healthy() -> None:
    run(DURAMEN, "cluster", "health", "--nodes=3", "--exit-when-healthy")


def boot(machine: str) -> None:
    # The unit's mount sandbox needs SYS_ADMIN.
    flags = f"""--detach --tty --pull=never --name={machine} --hostname={machine} --network=machines
        --ip={MACHINES[machine]} --systemd=always --cap-add=SYS_ADMIN --volume=./duramen-cluster:/share
        --tmpfs=/mnt/backups"""
    masks = [f"systemd.mask={unit}" for unit in MASKED_UNITS.split()]
    run("podman", "run", *flags.split(), DEBIAN_IMAGE, "/sbin/init", *masks)
    until(f"{machine} has booted", lambda: succeeds(*shell(machine, "systemctl is-active multi-user.target")))


def install() -> None:
    import_debian(DEBIAN_ROOT)
    run("podman", "network", "create", "--subnet=10.77.0.0/24", "machines")
    with open("/etc/hosts", "a") as hosts:  # Podman copies these entries into each container.
        hosts.writelines(f"{address} {machine}.example.net\n" for machine, address in MACHINES.items())
    run(DURAMEN, "cluster", "init", *(f"{machine}={machine}.example.net" for machine in MACHINES))
    shutil.copy(PACKAGE, "duramen-cluster")
    for machine in MACHINES:
        boot(machine)
        on(machine, manual_block("operate/production.md", "apt-get install -y ./duramen").replace("n1/", f"{machine}/"))
    os.environ["DURAMEN_ADDR"] = ",".join(f"{machine}.example.net" for machine in MACHINES)
    os.environ["DURAMEN_TLS_DIR"] = os.path.abspath("duramen-cluster/admin")
    until_healthy()
    run(DURAMEN, "produce", "log", "kept")


def check_confinement() -> None:
    process = "/proc/" + on("n1", "systemctl show --value -p MainPID duramen")
    on("n1", f"grep ' / [a-z]* ro,' {process}/mounts; grep 'NoNewPrivs:.1' {process}/status")


def check_reboot() -> None:
    run("podman", "restart", "n3")
    until("the node has started", lambda: succeeds(*shell("n3", "systemctl is-active duramen")))
    until_healthy()


def check_settings() -> None:
    assert "/var/lib/duramen" in on("n1", f"sudo -u duramen duramen serve --config {SETTINGS} --dry-run 2>&1")
    on("n1", f"echo nonsense >>{SETTINGS}")
    assert not succeeds(*shell("n1", "systemctl reload duramen")), "an invalid file is reported as reloaded"
    on("n1", f"sed -i '$d' {SETTINGS}; systemctl reload duramen")
    until("the node reloads", lambda: "was read again" in on("n1", "journalctl --output=cat _COMM=duramen"), 30)
    assert restarts("n1") == 0, "a reload has ended the node"


def check_late_file() -> None:
    on("n2", "mv /etc/duramen/node.pem /root; systemctl restart --no-block duramen")
    until("systemd has tried more often than by default", lambda: restarts("n2") > 5)
    on("n2", "mv /root/node.pem /etc/duramen")
    until_healthy()


def check_watchdog() -> None:
    on("n3", "systemctl kill --signal=STOP duramen")
    until("the frozen node is replaced", lambda: restarts("n3") > 0, 180)
    until_healthy()


def check_backup() -> None:
    os.symlink(DURAMEN, "duramen")
    run("bash", "-ec", "PATH=$PWD:$PATH; cd duramen-cluster\n" + manual_block("operate/backup.md", "user add backup"))
    shutil.copy("duramen-cluster/admin/ca.pem", "duramen-cluster")
    on("n1", manual_block("operate/backup.md", "useradd"))
    for unit in ["duramen-backup.service", "duramen-backup.timer"]:
        Path("duramen-cluster", unit).write_text(manual_block("operate/backup.md", f"# /etc/systemd/system/{unit}"))
        on("n1", f"cp {unit} /etc/systemd/system")
    on("n1", manual_block("operate/backup.md", "systemctl start duramen-backup"))
    for machine in MACHINES:
        on(machine, "systemctl stop duramen; find /var/lib/duramen -mindepth 1 -delete")
    on("n1", "duramen restore /mnt/backups/duramen --data-dir /var/lib/duramen")
    for machine in MACHINES:
        on(machine, "systemctl start duramen")
    until_healthy()
    assert run(DURAMEN, "consume", "log") == "kept\n"


STEPS = {
    "confinement": check_confinement,
    "reboot": check_reboot,
    "settings": check_settings,
    "late-file": check_late_file,
    "watchdog": check_watchdog,
    "backup": check_backup,
}

if __name__ == "__main__":
    with podman():
        install()
        run_steps(STEPS, CHOSEN)
