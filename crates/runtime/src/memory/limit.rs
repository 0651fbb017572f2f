//! Finds out how much memory this process may use: the machine's, or less if a cgroup limits it.

use std::path::Path;

/// The files that hold a cgroup's limits: one of version 1, and two of version 2. Above `memory.high` the kernel does
/// not kill a process, but nearly stops it.
const LIMIT_FILES: [&str; 3] = ["memory.limit_in_bytes", "memory.max", "memory.high"];

/// Returns the lowest limit in bytes, or `None` if the system has no `/proc`.
#[allow(clippy::disallowed_methods, reason = "reads procfs and cgroupfs")]
pub(super) fn of_process() -> Option<u64> {
    lowest_limit(&|path| std::fs::read_to_string(path).ok())
}

fn lowest_limit(read: &dyn Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine_kib = number_after("MemTotal:", &read(Path::new("/proc/meminfo"))?)?;
    let mut limits = vec![machine_kib.saturating_mul(1024)];
    let memberships = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let mounts = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
    for (mount_point, own) in mounts.lines().filter_map(|mount| own_cgroup(mount, &memberships)) {
        for cgroup in own.ancestors() {
            let text_of = |file: &str| read(&mount_point.join(cgroup).join(file));
            // A cgroup without a limit has the text `max`, or a huge number.
            let texts = LIMIT_FILES.into_iter().filter_map(text_of);
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
        // Version 1 also shows the limits of the ancestors that a container cannot see.
        let statistics = read(&mount_point.join(own).join("memory.stat")).unwrap_or_default();
        limits.extend(number_after("hierarchical_memory_limit", &statistics));
    }
    limits.into_iter().min()
}

/// Parses a line of `mountinfo`. If it describes cgroups that can limit memory, returns the mount point, and the path
/// from there to this process's cgroup.
fn own_cgroup<'t>(mount: &'t str, memberships: &'t str) -> Option<(&'t Path, &'t Path)> {
    let (paths, file_system) = mount.split_once(" - ")?;
    let controller = match file_system.split_once(' ')? {
        ("cgroup2", _) => "",
        ("cgroup", options) if options.split([' ', ',']).any(|it| it == "memory") => "memory",
        _ => return None,
    };
    let own = memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|it| it == controller).then_some(path)
    })?;
    let mut paths = paths.split(' ').skip(3);
    let root = paths.next()?;
    let mount_point = paths.next()?;
    // A container may see only its own cgroup, under another name than `/proc/self/cgroup` gives.
    let relative = Path::new(own).strip_prefix(root).unwrap_or(Path::new(""));
    Some((Path::new(mount_point), relative))
}

fn number_after(name: &str, lines: &str) -> Option<u64> {
    let rest = lines.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_2: &str = "30 24 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw,nsdelegate";

    fn limit_with(mounts: &str, memberships: &str, files: &[(&str, &str)]) -> Option<u64> {
        let proc = [
            ("/proc/meminfo", "MemTotal:       1000 kB\nMemFree: 5 kB\n"),
            ("/proc/self/mountinfo", mounts),
            ("/proc/self/cgroup", memberships),
        ];
        lowest_limit(&|path| {
            let (_, text) = proc.iter().chain(files).find(|(name, _)| Path::new(name) == path)?;
            Some((*text).to_owned())
        })
    }

    #[test]
    fn without_a_cgroup_limit_the_machine_counts() {
        assert_eq!(limit_with(VERSION_2, "0::/", &[("/cg/memory.max", "max\n")]), Some(1_024_000));
        assert_eq!(lowest_limit(&|_| None), None);
    }

    #[test]
    fn the_lowest_limit_of_a_cgroup_and_its_ancestors_counts() {
        let files = [
            ("/cg/memory.max", "900\n"),
            ("/cg/a/memory.high", "500\n"),
            ("/cg/a/b/memory.max", "700\n"),
            ("/cg/other/memory.max", "1\n"),
        ];
        assert_eq!(limit_with(VERSION_2, "0::/\n", &files), Some(900));
        assert_eq!(limit_with(VERSION_2, "1:cpu:/other\n0::/a/b\n", &files), Some(500));
    }

    #[test]
    fn a_container_on_cgroup_version_1_finds_its_limit_at_the_mount_point() {
        let mounts = "40 36 0:36 /docker/1 /cg/memory rw - cgroup cgroup rw,memory";
        let own = ("/cg/memory/memory.limit_in_bytes", "800\n");
        let above = ("/cg/memory/memory.stat", "cache 1\nhierarchical_memory_limit 600\n");
        assert_eq!(limit_with(mounts, "4:memory:/docker/1\n0::/", &[own]), Some(800));
        assert_eq!(limit_with(mounts, "4:memory:/docker/1\n0::/", &[own, above]), Some(600));
    }
}
