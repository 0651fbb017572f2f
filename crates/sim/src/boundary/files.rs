//! System calls on files. The real kernel executes them, so the real files act as the simulated page cache.
//! [`crate::kernel::files`] records each change, to track what would survive a power cut.

use super::decode::{gather, slice, slice_mut};
use super::syscall::{SyscallArguments, real_syscall};
use crate::kernel::files::{self, DirRelativePath, FileSystemChange, metadata};
use crate::kernel::{self, error};
use libc::{AT_FDCWD, c_int};
use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Executes a file operation. Returns `None` if the call is unknown.
///
/// # Safety
/// The arguments must be valid for that call.
pub(super) unsafe fn serve(number: i64, arguments: SyscallArguments) -> Option<i64> {
    let (number, mut arguments) = to_at_syscall(number, arguments);
    for &at in path_arguments(number) {
        // SAFETY: `path_arguments` lists only arguments that are paths, and the caller guarantees that they are valid.
        match unsafe { real_path(arguments[at]) } {
            Some(path) => arguments[at] = path,
            None => return Some(error(libc::ENOENT)),
        }
    }
    // SAFETY: the caller guarantees that the arguments are valid.
    if let Some(errno) = unsafe { disk_error(number, arguments) } {
        return Some(error(errno));
    }
    let [a, b, c, d, _, flags] = arguments;
    match number {
        libc::SYS_fsync | libc::SYS_fdatasync => return Some(files::sync(a as c_int)),
        // SAFETY: the program has passed a writable buffer at `a`, of length `b`.
        libc::SYS_getcwd => return Some(metadata::working_directory(unsafe { slice_mut(a, b) })),
        // These calls are reported as unsupported, so that callers fall back to reads and writes, which are recorded.
        libc::SYS_copy_file_range | libc::SYS_sendfile => return Some(error(libc::ENOSYS)),
        libc::SYS_fadvise64 | libc::SYS_sync_file_range => return Some(0),
        libc::SYS_fallocate if b as c_int == 0 => {
            // SAFETY: `ftruncate` takes no pointer arguments.
            return unsafe { serve(libc::SYS_ftruncate, [a, length_of(a).max(c + d), 0, 0, 0, 0]) };
        }
        libc::SYS_preadv2 if flags as c_int != 0 && files::is_cache_miss() => {
            return Some(error(libc::EAGAIN));
        }
        // Clear the flags of `preadv2`, and `O_DIRECT`, to keep the simulation deterministic. Their effect depends on
        // the contents of the real page cache and on support for direct I/O, which differ between runs and machines.
        libc::SYS_preadv2 => {
            files::before_read();
            arguments[5] = 0;
        }
        libc::SYS_fcntl if b as c_int == libc::F_SETFL => {
            arguments[2] &= !i64::from(libc::O_DIRECT)
        }
        // A blocking `flock` is not supported. Only one thread runs at a time, so while it waited in the real kernel,
        // the lock's holder could never release the lock.
        libc::SYS_flock if b as c_int & (libc::LOCK_NB | libc::LOCK_UN) == 0 => return None,
        libc::SYS_pread64 => files::before_read(),
        libc::SYS_renameat2 => files::before_rename(),
        _ if path_arguments(number).is_empty() && !DESCRIPTOR_SYSCALLS.contains(&number) => {
            return None;
        }
        _ => {}
    }
    // SAFETY: these are the program's own arguments, and the translated paths are valid for as long as the original
    // paths.
    let result = unsafe { real_syscall(number, arguments) };
    if result >= 0 {
        // SAFETY: the arguments are valid, because the real system call has just succeeded with them.
        unsafe {
            fix_metadata(number, arguments, result);
            if let Some(change) = change(number, arguments, result) {
                kernel::with(|kernel| kernel.record(change));
            }
        }
    }
    Some(result)
}

/// Returns the error that a full or failing disk injects into the call, if any.
unsafe fn disk_error(number: i64, [a, b, c, d, ..]: SyscallArguments) -> Option<i32> {
    use libc::{SYS_pwrite64, SYS_pwritev, SYS_write, SYS_writev};
    if [SYS_write, SYS_writev, SYS_pwrite64, SYS_pwritev].contains(&number) && files::is_failing() {
        return Some(libc::EIO);
    }
    // SAFETY: the `iovec` array and the path are the arguments that the program passed to this call, so they are valid.
    let growth = || unsafe {
        let vector_bytes = || gather(b, i64::from(c as c_int)).len() as i64;
        let is_new = || real_syscall(libc::SYS_faccessat, [a, b, 0, 0, 0, 0]) < 0;
        match number {
            // Writes without a position are assumed to append.
            libc::SYS_write => length_of(a)..length_of(a) + c,
            libc::SYS_writev => length_of(a)..length_of(a) + vector_bytes(),
            libc::SYS_pwrite64 | libc::SYS_fallocate => length_of(a)..c + d,
            libc::SYS_pwritev => length_of(a)..d + vector_bytes(),
            libc::SYS_openat if c as c_int & libc::O_CREAT == 0 => 0..0,
            // A new name needs a free block.
            libc::SYS_openat | libc::SYS_mkdirat if is_new() => 0..1,
            _ => 0..0,
        }
    };
    files::space::lacks_room(growth).then_some(libc::ENOSPC)
}

fn length_of(descriptor: i64) -> i64 {
    // SAFETY: the only pointer is to the local `stat`, for which all zeros are a valid value.
    unsafe {
        let mut status: libc::stat = std::mem::zeroed();
        real_syscall(libc::SYS_fstat, [descriptor, (&raw mut status) as i64, 0, 0, 0, 0]);
        status.st_size
    }
}

const DESCRIPTOR_SYSCALLS: [i64; 19] = [
    libc::SYS_close,
    libc::SYS_read,
    libc::SYS_readv,
    libc::SYS_pread64,
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pwrite64,
    libc::SYS_pwritev,
    libc::SYS_ftruncate,
    libc::SYS_lseek,
    libc::SYS_fstat,
    libc::SYS_fstatfs,
    libc::SYS_getdents64,
    libc::SYS_flock,
    libc::SYS_fcntl,
    libc::SYS_ioctl,
    libc::SYS_fchmod,
    libc::SYS_getuid,
    libc::SYS_geteuid,
];

/// Converts a call into its `*at` equivalent, which takes a directory descriptor with each path.
fn to_at_syscall(number: i64, arguments: SyscallArguments) -> (i64, SyscallArguments) {
    let [a, b, c, d, ..] = arguments;
    let here = AT_FDCWD.into();
    match number {
        libc::SYS_open => (libc::SYS_openat, [here, a, b, c, 0, 0]),
        libc::SYS_mkdir => (libc::SYS_mkdirat, [here, a, b, 0, 0, 0]),
        libc::SYS_unlink => (libc::SYS_unlinkat, [here, a, 0, 0, 0, 0]),
        libc::SYS_rmdir => (libc::SYS_unlinkat, [here, a, libc::AT_REMOVEDIR.into(), 0, 0, 0]),
        libc::SYS_rename => (libc::SYS_renameat2, [here, a, here, b, 0, 0]),
        libc::SYS_renameat => (libc::SYS_renameat2, [a, b, c, d, 0, 0]),
        libc::SYS_readlink => (libc::SYS_readlinkat, [here, a, b, c, 0, 0]),
        _ => (number, arguments),
    }
}

fn path_arguments(number: i64) -> &'static [usize] {
    match number {
        libc::SYS_statfs | libc::SYS_chmod | libc::SYS_access => &[0],
        libc::SYS_openat | libc::SYS_mkdirat | libc::SYS_unlinkat | libc::SYS_readlinkat => &[1],
        libc::SYS_statx | libc::SYS_newfstatat => &[1],
        libc::SYS_renameat2 | libc::SYS_linkat => &[1, 3],
        _ => &[],
    }
}

/// Translates a simulated path for the real kernel. Returns `None` if the simulation hides the path from the program.
unsafe fn real_path(pointer: i64) -> Option<i64> {
    // Pass a null path through, because the standard library uses it to probe for `statx` support.
    if pointer == 0 {
        return Some(0);
    }
    // SAFETY: the caller passes a pointer to a NUL-terminated path.
    let path = unsafe { CStr::from_ptr(pointer as _) };
    Some(metadata::real_path(path)?.as_ptr() as i64)
}

unsafe fn name<'a>(directory: i64, path: i64) -> DirRelativePath<'a> {
    // SAFETY: the caller passes a pointer to a NUL-terminated path.
    let path = unsafe { CStr::from_ptr(path as _) };
    DirRelativePath {
        directory: directory as c_int,
        path: Path::new(OsStr::from_bytes(path.to_bytes())),
    }
}

unsafe fn change<'a>(
    number: i64,
    [a, b, c, d, ..]: SyscallArguments,
    result: i64,
) -> Option<FileSystemChange<'a>> {
    let descriptor = a as c_int;
    // SAFETY: each pointer is used with the type and length that the call's manual page gives it.
    unsafe {
        let position =
            || real_syscall(libc::SYS_lseek, [a, 0, libc::SEEK_CUR.into(), 0, 0, 0]) - result;
        let wrote = |mut bytes: Vec<u8>, at: i64| {
            bytes.truncate(result as usize);
            FileSystemChange::Wrote { descriptor, at: at as usize, bytes }
        };
        Some(match number {
            libc::SYS_openat => FileSystemChange::Opened {
                descriptor: result as c_int,
                name: name(a, b),
                flags: c as c_int,
            },
            libc::SYS_fcntl if matches!(b as c_int, libc::F_DUPFD | libc::F_DUPFD_CLOEXEC) => {
                FileSystemChange::Duplicated { descriptor, copy: result as c_int }
            }
            libc::SYS_close => FileSystemChange::Closed { descriptor },
            libc::SYS_write => wrote(slice(b, c).to_vec(), position()),
            libc::SYS_writev => wrote(gather(b, i64::from(c as c_int)), position()),
            libc::SYS_pwrite64 => wrote(slice(b, c).to_vec(), d),
            libc::SYS_pwritev => wrote(gather(b, i64::from(c as c_int)), d),
            libc::SYS_ftruncate => FileSystemChange::Resized { descriptor, length: b as usize },
            libc::SYS_mkdirat => FileSystemChange::MadeDirectory(name(a, b)),
            libc::SYS_unlinkat => FileSystemChange::Removed(name(a, b)),
            libc::SYS_renameat2 => FileSystemChange::Renamed { from: name(a, b), to: name(c, d) },
            libc::SYS_linkat => FileSystemChange::Linked { from: name(a, b), to: name(c, d) },
            _ => return None,
        })
    }
}

unsafe fn fix_metadata(number: i64, [_, b, _, _, e, _]: SyscallArguments, result: i64) {
    // SAFETY: the real kernel has just filled these buffers.
    unsafe {
        match number {
            libc::SYS_statx => metadata::normalize_statx(&mut *(e as *mut _)),
            libc::SYS_statfs | libc::SYS_fstatfs => metadata::normalize_statfs(&mut *(b as *mut _)),
            libc::SYS_getdents64 => metadata::sort_entries(slice_mut(b, result)),
            _ => {}
        }
    }
}
