//! The entry point of `norn`.

/// The global allocator. With single-record requests, the C library's allocator uses a sixth of the broker's CPU time, and
/// mimalloc a third of that.
#[cfg(not(madsim))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Makes the allocator keep free memory for ten seconds. Otherwise, under load, the kernel repeatedly reclaims and
/// zeroes record buffers, which costs a twelfth of the CPU time. `MIMALLOC_PURGE_DELAY` overrides the delay.
#[cfg(not(madsim))]
fn keep_free_memory() {
    use mimalloc::sys;

    // SAFETY: these calls take no pointers, and run before any other thread starts.
    unsafe {
        sys::mi_option_set_default(sys::mi_option_purge_delay, 10_000);
        // The library would multiply the delay by four.
        sys::mi_option_set_default(sys::mi_option_arena_purge_mult, 1);
        // With its default of 2, the library returns only whole huge pages to the kernel.
        sys::mi_option_set_default(sys::mi_option_allow_thp, 1);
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
