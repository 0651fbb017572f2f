//! A seccomp filter turns system calls into the signal `SIGSYS`, whose handler simulates them.
//!
//! The signal is synchronous: it interrupts a thread only at that thread's own system call. The handler may therefore
//! allocate and take locks, unless the interrupted call was made while holding the same lock. For that reason, the
//! allocator's system calls bypass the filter.

use super::syscall::{SyscallArguments, real_call_address, real_syscall};
use super::{IS_SIMULATED, decode, files, unobserved};
use crate::kernel;
use libc::{c_int, c_void, sock_filter};

/// The system calls that bypass the simulation: those for memory, signals and the creation of threads.
const PASSTHROUGH_SYSCALLS: [i64; 20] = [
    libc::SYS_mmap,
    libc::SYS_munmap,
    libc::SYS_mprotect,
    libc::SYS_mremap,
    libc::SYS_madvise,
    libc::SYS_brk,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_rt_sigaction,
    libc::SYS_sigaltstack,
    libc::SYS_clone,
    libc::SYS_clone3,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_rseq,
    libc::SYS_set_robust_list,
    libc::SYS_prctl,
    libc::SYS_gettid,
    libc::SYS_getpid,
    libc::SYS_tgkill,
];

/// Installs the `SIGSYS` handler, and the seccomp filter for this thread and all threads that it spawns.
pub(super) fn install() {
    let mut filter = filter();
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: all zeros are a valid `sigaction`, the handler has the signature that `SA_SIGINFO` demands, and the
    // kernel copies the filter program. `SA_NODEFER` lets the handler make system calls that are trapped in turn.
    let is_installed = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = on_signal as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_NODEFER;
        let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
        libc::sigaction(libc::SIGSYS, &action, std::ptr::null_mut()) == 0
            && libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_u64, 0_u64, 0_u64, 0_u64) == 0
            && libc::prctl(libc::PR_SET_SECCOMP, mode, &program) == 0
    };
    assert!(is_installed, "no seccomp filter: {}", std::io::Error::last_os_error());
}

fn filter() -> Vec<sock_filter> {
    // Offsets in `seccomp_data`.
    const NUMBER: u32 = 0;
    const ADDRESS_LOW: u32 = 8;
    const ADDRESS_HIGH: u32 = 12;
    let instruction = |code: u32, k, jf| sock_filter { code: code as u16, jt: 0, jf, k };
    let load = |offset| instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset, 0);
    let skip_unless = |value, count| instruction(libc::BPF_JMP | libc::BPF_JEQ, value, count);
    let allow = instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0);
    let address = real_call_address();
    let mut filter = vec![
        load(ADDRESS_LOW),
        skip_unless(address as u32, 3),
        load(ADDRESS_HIGH),
        skip_unless((address >> 32) as u32, 1),
        allow,
        load(NUMBER),
    ];
    for number in PASSTHROUGH_SYSCALLS {
        filter.extend([skip_unless(number as u32, 1), allow]);
    }
    filter.push(instruction(libc::BPF_RET, libc::SECCOMP_RET_TRAP, 0));
    filter
}

unsafe extern "C" fn on_signal(_: c_int, _: *mut libc::siginfo_t, context: *mut c_void) {
    use libc::{REG_R8, REG_R9, REG_R10, REG_RAX, REG_RDI, REG_RDX, REG_RSI};
    // SAFETY: the kernel passes this thread's saved registers. They hold a call that the program was about to make, so
    // its arguments are valid. `errno` is this thread's own.
    unsafe {
        let errno = *libc::__errno_location();
        let registers = &mut (*context.cast::<libc::ucontext_t>()).uc_mcontext.gregs;
        let arguments =
            [REG_RDI, REG_RSI, REG_RDX, REG_R10, REG_R8, REG_R9].map(|at| registers[at as usize]);
        registers[REG_RAX as usize] = simulate_syscall(registers[REG_RAX as usize], arguments);
        *libc::__errno_location() = errno;
    }
}

/// Executes a trapped system call. Calls from threads that are not simulated, and writes to standard output or standard
/// error, go to the real kernel.
///
/// # Safety
/// The arguments must be valid for that call.
pub(super) unsafe fn simulate_syscall(number: i64, arguments: SyscallArguments) -> i64 {
    let is_print = number == libc::SYS_write && matches!(arguments[0] as c_int, 1 | 2);
    if !IS_SIMULATED.get() || is_print {
        // SAFETY: the caller guarantees that the arguments are valid.
        return unsafe { real_syscall(number, arguments) };
    }
    unobserved(|| {
        kernel::system_call(number, || {
            // SAFETY: the caller guarantees that the arguments are valid. The thread stays in this call while the
            // references exist.
            match unsafe { decode::decode_call(number, arguments) } {
                Some(call) => Some(kernel::serve(call)),
                // SAFETY: the caller guarantees that the arguments are valid.
                None => unsafe { files::serve(number, arguments) },
            }
        })
    })
}
