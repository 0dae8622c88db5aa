//! The simulator's allocator. The C library's allocator takes a ninth of a seed's CPU time, so the processes of a sweep use
//! mimalloc.
//!
//! mimalloc chooses its addresses by itself, whether or not the kernel randomises them. A process with randomised addresses therefore
//! uses the C library's allocator: the two runs that prove a seed's determinism must have different addresses.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::OnceLock;

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator { is_randomised: OnceLock::new() };

struct Allocator {
    is_randomised: OnceLock<bool>,
}

impl Allocator {
    #[inline(always)]
    fn chosen(&self) -> &dyn GlobalAlloc {
        if *self.is_randomised.get_or_init(crate::run::aslr) { &System } else { &MiMalloc }
    }
}

// SAFETY: all calls of a process go to the same allocator.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        unsafe { self.chosen().alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { self.chosen().alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        unsafe { self.chosen().realloc(ptr, layout, new_size) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        unsafe { self.chosen().dealloc(ptr, layout) }
    }
}
