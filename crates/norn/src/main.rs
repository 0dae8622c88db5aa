//! The entry point of `norn`.

/// With requests of one record, the C library's allocator takes a sixth of the broker's CPU time. mimalloc
/// takes a third as much.
#[cfg(not(madsim))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Lets the allocator keep free memory for ten seconds instead of one. Under load, the kernel would otherwise take back and clear the
/// buffers of records again and again, for a twelfth of the CPU time. `MIMALLOC_PURGE_DELAY` may state another time.
#[cfg(not(madsim))]
fn keep_free_memory() {
    use std::ffi::{c_int, c_long};

    /// `mi_option_purge_delay`, which the crate does not name, and its default in milliseconds.
    const PURGE_DELAY: (c_int, c_long) = (15, 1_000);
    extern "C" {
        fn mi_option_get(option: c_int) -> c_long;
        fn mi_option_set_default(option: c_int, value: c_long);
    }
    // SAFETY: calls without pointers, before any other thread starts. The comparison leaves another version's option alone.
    unsafe {
        if mi_option_get(PURGE_DELAY.0) == PURGE_DELAY.1 {
            mi_option_set_default(PURGE_DELAY.0, 10_000);
        }
    }
}

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    keep_free_memory();
    norn::cli::main()
}

/// With `--cfg madsim` there is no operating system. `norn-sim` runs the simulation.
#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    eprintln!("error: this is the simulation build; run norn-sim, or build norn without --cfg madsim");
    std::process::ExitCode::FAILURE
}
