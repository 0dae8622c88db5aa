//! Replaces libc's `syscall` in simulation binaries, for the entropy that madsim misses.
//!
//! getrandom 0.2 (and so ring's keys, and rand 0.8) calls `syscall(SYS_getrandom)`, but madsim replaces only libc's
//! `getrandom`, with the generator that also orders tasks. Here each node has a stream of its own, so that one handshake
//! more does not change the order of all tasks. It works on x86_64 and aarch64 Linux, where a variadic call passes
//! integers as a fixed one does.

use libc::{c_int, c_long, c_void};

use super::{node, try_world};

type SyscallFn = unsafe extern "C" fn(c_long, c_long, c_long, c_long, c_long, c_long, c_long) -> c_long;

fn next_syscall() -> SyscallFn {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let mut next = NEXT.load(Relaxed);
    if next == 0 {
        // SAFETY: the name is a C string; RTLD_NEXT looks behind this binary.
        next = unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) } as usize;
        assert!(next != 0, "libc has syscall");
        NEXT.store(next, Relaxed);
    }
    // SAFETY: libc's `syscall`, see the module doc for its arguments.
    unsafe { std::mem::transmute::<usize, SyscallFn>(next) }
}

/// libc's `syscall`, except that in a world random bytes come from the stream of the calling node.
///
/// # Safety
/// As libc's.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn syscall(
    number: c_long,
    a: c_long,
    b: c_long,
    c: c_long,
    d: c_long,
    e: c_long,
    f: c_long,
) -> c_long {
    // mimalloc seeds a thread's heap at a moment that depends on its addresses. Only its calls have flags, and the kernel serves them.
    let is_allocator = c as u32 != 0;
    if number == libc::SYS_getrandom && !is_allocator {
        // A process first requests zero bytes, to probe whether the kernel supports the call. That probe must not affect the
        // simulation.
        let world = match try_world() {
            Some(world) if b > 0 => world,
            _ => return unsafe { libc::getrandom(a as *mut c_void, b as usize, c as u32) as c_long },
        };
        // SAFETY: the caller passes a buffer of this length. It may be uninitialised, so it is zeroed first.
        let buffer = unsafe {
            std::ptr::write_bytes(a as *mut u8, 0, b as usize);
            std::slice::from_raw_parts_mut(a as *mut u8, b as usize)
        };
        let stream = world.streams().stream(&format!("entropy/{}", node::current()));
        stream.fill(buffer);
        return b;
    }
    unsafe { next_syscall()(number, a, b, c, d, e, f) }
}

/// Keeps this module in the binary that calls it.
#[inline(never)]
pub fn keep() -> c_int {
    // SAFETY: getpid takes nothing.
    unsafe { syscall(libc::SYS_getpid, 0, 0, 0, 0, 0, 0) as c_int }
}
