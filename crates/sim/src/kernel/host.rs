//! Reports fixed properties of the host, such as its CPUs and resource limits, so that a seed produces the same run on
//! every real machine.

const OPEN_FILES_MAX: u64 = 65_536;

/// Reports an affinity mask of two processors.
pub(super) fn cpu_affinity(mask: &mut [u8]) -> i64 {
    mask.fill(0);
    mask[0] = 0b11;
    mask.len() as i64
}

pub(super) fn uname(names: &mut libc::utsname) -> i64 {
    for (field, text) in [
        (&mut names.sysname, "Linux"),
        (&mut names.nodename, "simulated"),
        (&mut names.release, "6.1.0"),
        (&mut names.version, "1"),
        (&mut names.machine, "x86_64"),
        (&mut names.domainname, ""),
    ] {
        field.fill(0);
        field.iter_mut().zip(text.bytes()).for_each(|(target, byte)| *target = byte as i8);
    }
    0
}

/// Reports a fixed resource limit. Attempts to change limits are ignored.
pub(super) fn limit(resource: u32, out: Option<&mut libc::rlimit>) -> i64 {
    let value = if resource == libc::RLIMIT_NOFILE { OPEN_FILES_MAX } else { libc::RLIM_INFINITY };
    if let Some(out) = out {
        *out = libc::rlimit { rlim_cur: value, rlim_max: value };
    }
    0
}
