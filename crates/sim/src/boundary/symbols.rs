//! Overrides the libc functions that cannot be simulated by trapping system calls. They either work without a system
//! call, like `clock_gettime`, or manage threads.
//!
//! The linker prefers these definitions for the whole program. Outside a simulation, each behaves like libc's own.

use super::{IS_SIMULATED, unobserved};
use crate::kernel::threads::{self, ThreadId};
use crate::kernel::{self, fatal};
use libc::{c_int, c_uint, c_void, pthread_attr_t, pthread_t};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicPtr, Ordering};

/// The maximum number of passes in which glibc runs the destructors of pthread keys when a thread exits.
const DESTRUCTOR_ROUNDS: usize = 4;

type ThreadStartRoutine = extern "C" fn(*mut c_void) -> *mut c_void;

/// Calls libc's original definition of an overridden function. The lookup takes no lock, because the caller may be the
/// child of a `fork`.
macro_rules! original {
    ($name:literal, fn($($argument:ident),*) -> $result:ty) => {{
        static FOUND: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
        if FOUND.load(Ordering::Relaxed).is_null() {
            FOUND.store(libc::dlsym(libc::RTLD_NEXT, $name.as_ptr()), Ordering::Relaxed);
        }
        let function = std::mem::transmute::<*mut c_void, unsafe extern "C" fn($(original!(@type $argument)),*) -> $result>(
            FOUND.load(Ordering::Relaxed),
        );
        function($($argument),*)
    }};
    (@type $argument:ident) => { _ };
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, out: *mut libc::timespec) -> c_int {
    if !IS_SIMULATED.get() {
        // SAFETY: libc's function has the same signature, and gets the caller's arguments unchanged.
        return unsafe { original!(c"clock_gettime", fn(clock, out) -> c_int) };
    }
    let is_wall = matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE);
    let time = kernel::with(|kernel| kernel.read_clock(is_wall));
    let tv_sec = time.as_secs() as i64;
    let tv_nsec = time.subsec_nanos().into();
    // SAFETY: the caller guarantees that `out` points to a writable `timespec`.
    unsafe { out.write(libc::timespec { tv_sec, tv_nsec }) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(out: *mut c_void, length: usize, flags: c_uint) -> isize {
    if !IS_SIMULATED.get() {
        // SAFETY: libc's function has the same signature, and gets the caller's arguments unchanged.
        return unsafe { original!(c"getrandom", fn(out, length, flags) -> isize) };
    }
    // SAFETY: the caller guarantees that `out` points to `length` writable bytes.
    let buffer = unsafe { super::decode::slice_mut(out as i64, length as i64) };
    kernel::with(|kernel| kernel.entropy.fill(buffer));
    length as isize
}

#[unsafe(no_mangle)]
extern "C" fn getpid() -> libc::pid_t {
    // SAFETY: the call has no arguments.
    if IS_SIMULATED.get() { 4242 } else { unsafe { libc::syscall(libc::SYS_getpid) as _ } }
}

/// A thread's real `pthread_t`. The program gets a [`ThreadId`] instead, which is never reused.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RealPthreadHandle(pthread_t);

#[derive(Clone, Copy)]
struct ThreadStartArguments {
    gate: &'static super::ThreadParkingFutex,
    body: ThreadStartRoutine,
    argument: *mut c_void,
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    out: *mut pthread_t,
    attributes: *const pthread_attr_t,
    body: ThreadStartRoutine,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: libc's function has the same signature. Both uses of this closure pass a start routine together with the
    // argument that it expects.
    let create = |out: *mut pthread_t, body: ThreadStartRoutine, argument: *mut c_void| unsafe {
        original!(c"pthread_create", fn(out, attributes, body, argument) -> c_int)
    };
    if !IS_SIMULATED.get() {
        return create(out, body, argument);
    }
    unobserved(|| {
        let (id, gate) = kernel::with(|kernel| kernel.threads.add_child());
        let start = Box::into_raw(Box::new(ThreadStartArguments { gate, body, argument }));
        if create(out, begin, start.cast()) != 0 {
            fatal("the real kernel cannot create another thread");
        }
        // SAFETY: the caller guarantees that `out` points to a writable `pthread_t`.
        unsafe { out.write(id.0 as pthread_t) };
        0
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(thread: pthread_t, result: *mut *mut c_void) -> c_int {
    if !IS_SIMULATED.get() {
        // SAFETY: libc's function has the same signature, and gets the caller's arguments unchanged.
        return unsafe { original!(c"pthread_join", fn(thread, result) -> c_int) };
    }
    unobserved(|| {
        if !result.is_null() {
            fatal("the results of threads are not simulated");
        }
        threads::join(ThreadId(thread as usize));
    });
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_detach(thread: pthread_t) -> c_int {
    // SAFETY: libc's function has the same signature, and gets the caller's argument unchanged. Simulated threads are
    // not detached, because `reap` joins each of them.
    if IS_SIMULATED.get() {
        0
    } else {
        unsafe { original!(c"pthread_detach", fn(thread) -> c_int) }
    }
}

/// Waits until a thread that has exited in the simulation has really terminated, and frees its stack.
pub(crate) fn reap(thread: RealPthreadHandle) {
    // SAFETY: the thread was never detached, and the scheduler hands it out only once. The caller runs inside
    // `unobserved`, so this is the real `pthread_join`.
    unsafe { pthread_join(thread.0, std::ptr::null_mut()) };
}

/// The pthread key whose destructor reports a thread's exit to the scheduler. Key destructors run after those of
/// thread-local variables, so the thread is still simulated while its thread-locals are dropped.
static END_KEY: LazyLock<libc::pthread_key_t> = LazyLock::new(|| {
    let mut key = 0;
    // SAFETY: the destructor `end` never dereferences its argument, so it is safe to call with any value of the key.
    assert_eq!(unsafe { libc::pthread_key_create(&mut key, Some(end)) }, 0);
    key
});

extern "C" fn begin(start: *mut c_void) -> *mut c_void {
    // SAFETY: `pthread_create` has allocated this box for this thread alone. It is freed only once the thread is
    // scheduled, so that the heap's layout depends on the seed alone.
    let start = unsafe {
        threads::wait_until_scheduled((*start.cast::<ThreadStartArguments>()).gate);
        libc::pthread_setspecific(*END_KEY, std::ptr::without_provenance(1));
        *Box::from_raw(start.cast::<ThreadStartArguments>())
    };
    threads::maybe_start_late();
    IS_SIMULATED.set(true);
    (start.body)(start.argument)
}

/// The destructor of `END_KEY`, which reports the thread's exit to the scheduler. glibc runs key destructors in several
/// rounds, and this one re-arms itself until the last, so that all other destructors still run inside the simulation.
extern "C" fn end(round: *mut c_void) {
    if round.addr() < DESTRUCTOR_ROUNDS {
        // SAFETY: the key exists, and its value is a counter that is never dereferenced.
        unsafe { libc::pthread_setspecific(*END_KEY, round.wrapping_byte_add(1)) };
        return;
    }
    IS_SIMULATED.set(false);
    // SAFETY: the call has no arguments.
    threads::exit(RealPthreadHandle(unsafe { libc::pthread_self() }));
}
