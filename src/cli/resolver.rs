//! Configures name lookups for the statically linked binary.

/// Makes glibc look up hosts in `/etc/hosts` and DNS, and users (for the home directory) in `/etc/passwd`, regardless
/// of `/etc/nsswitch.conf`. For any other source, glibc would load the machine's shared libraries, which can crash a
/// statically linked binary.
///
/// Must be called before a second thread is started. Has no effect with other C libraries.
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
            // call replaces a list that lookups read without a lock, which is safe because no other thread exists yet.
            // It fails only if memory runs out, and then changes nothing.
            unsafe {
                __nss_configure_lookup(database.as_ptr(), services.as_ptr());
            }
        }
    }
}
