//! Where the statically linked program looks up names.

/// Makes glibc look up hosts in `/etc/hosts` and DNS, and users (for the home directory) in `/etc/passwd`, whatever
/// `/etc/nsswitch.conf` says. Other sources are shared libraries of the machine: a static glibc loads them too, and
/// can crash in them. Must be called before there is a second thread. Other C libraries are left as they are.
pub fn use_builtin_name_services() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[allow(unsafe_code, reason = "neither std nor libc declares this function of <nss.h>")]
    {
        use std::ffi::{c_char, c_int};

        // SAFETY: this is the declaration in <nss.h>.
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }

        for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
            // SAFETY: both arguments are static strings that end in a zero byte, and glibc only reads them. The
            // call replaces a list that lookups read without a lock; `main` makes it before any other thread exists.
            // It fails only without memory, and then changes nothing.
            unsafe {
                __nss_configure_lookup(database.as_ptr(), services.as_ptr());
            }
        }
    }
}
