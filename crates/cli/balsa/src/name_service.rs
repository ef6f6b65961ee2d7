//! Keeps the C library from loading the host's name service modules.
//!
//! A static glibc still loads the modules that /etc/nsswitch.conf names. They belong to another glibc, and can crash.
//! `files` and `dns` are part of the library itself since version 2.34.

use std::ffi::{c_char, c_int};

#[expect(unsafe_code, reason = "the libc crate does not declare this function of <nss.h>")]
unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// Host names come from /etc/hosts and DNS, and users from /etc/passwd. Call this before any lookup.
pub(crate) fn use_built_in_sources() {
    for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
        #[expect(unsafe_code, reason = "a call into the C library")]
        // SAFETY: both arguments are C string literals, and no other thread makes a lookup yet.
        let result = unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        assert_eq!(result, 0, "glibc knows the database {database:?}");
    }
}
