//! Reads zstd frames with a context that each thread keeps: creating one takes longer than decompressing a short batch.

use std::cell::Cell;
use std::io::{self, Read};

use bytes::{Buf, Bytes};
use zstd::zstd_safe::{DCtx, DParameter, ErrorCode, InBuffer, OutBuffer, ResetDirective, get_error_name};

/// The largest context that a thread keeps. The window of zstd's default level has 2 MiB.
const KEPT_BYTES_MAX: usize = 3 << 20;

thread_local! {
    static KEPT: Cell<Option<DCtx<'static>>> = const { Cell::new(None) };
}

pub(super) struct ZstdReader {
    /// `None` only while the reader is dropped.
    context: Option<DCtx<'static>>,
    unread: Bytes,
    is_between_frames: bool,
}

pub(super) fn failure(code: ErrorCode) -> io::Error {
    io::Error::other(get_error_name(code))
}

impl ZstdReader {
    pub fn new(compressed: Bytes, window_log_max: u32) -> io::Result<ZstdReader> {
        let mut context = KEPT.take().or_else(DCtx::try_create).ok_or(io::ErrorKind::OutOfMemory)?;
        // The last batch may have failed, or may have been dropped within a frame.
        context.reset(ResetDirective::SessionOnly).map_err(failure)?;
        context.set_parameter(DParameter::WindowLogMax(window_log_max)).map_err(failure)?;
        Ok(ZstdReader { context: Some(context), unread: compressed, is_between_frames: false })
    }
}

impl Read for ZstdReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if out.is_empty() {
            return Ok(0);
        }
        let Some(context) = &mut self.context else { return Ok(0) };

        let mut out = OutBuffer::around(out);
        while out.pos() == 0 && !(self.is_between_frames && self.unread.is_empty()) {
            let mut input = InBuffer::around(&self.unread);
            self.is_between_frames = context.decompress_stream(&mut out, &mut input).map_err(failure)? == 0;
            let taken = input.pos();
            if taken == 0 && out.pos() == 0 && !self.is_between_frames {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "incomplete frame"));
            }
            self.unread.advance(taken);
        }
        Ok(out.pos())
    }
}

impl Drop for ZstdReader {
    fn drop(&mut self) {
        let context = self.context.take().filter(|context| context.sizeof() <= KEPT_BYTES_MAX);
        let _the_thread_ends = KEPT.try_with(|kept| kept.set(context));
    }
}
