//! The entry point of `norn`.

/// The global allocator. With single-record requests, the C library's allocator uses a sixth of the broker's CPU time, and
/// mimalloc a third of that.
#[cfg(not(madsim))]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Makes the allocator keep free memory for ten seconds instead of one. Otherwise, under load, the kernel repeatedly reclaims and
/// zeroes record buffers, which costs a twelfth of the CPU time. `MIMALLOC_PURGE_DELAY` overrides the delay.
#[cfg(not(madsim))]
fn keep_free_memory() {
    // SAFETY: this call takes no pointers, and runs before any other thread starts.
    unsafe { mimalloc::sys::mi_option_set_default(mimalloc::sys::mi_option_purge_delay, 10_000) };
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
