//! Writes a zstd frame with a context that each thread keeps: creating one takes longer than compressing a short batch.

use std::cell::Cell;
use std::io;

use zstd::zstd_safe::zstd_sys::ZSTD_EndDirective;
use zstd::zstd_safe::{CCtx, CParameter, InBuffer, OutBuffer, ResetDirective, compress_bound};

use super::zstd_reader::failure;

/// The largest context that a thread keeps. That of the default level fits.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// Content up to this length is compressed in one call. The library then knows the length, and shrinks its tables to fit.
const WHOLE_MAX: usize = 1 << 20;

/// The levels above this one get [`HIGH_LEVEL_LIMITS`] for content of unknown length. Level 22 would otherwise take 800 MiB.
const LOW_LEVEL_MAX: i32 = 8;
/// A window of 4 MiB, and tables of 24 MiB.
const HIGH_LEVEL_LIMITS: [CParameter; 3] =
    [CParameter::WindowLog(22), CParameter::HashLog(21), CParameter::ChainLog(22)];

thread_local! {
    static KEPT: Cell<Option<CCtx<'static>>> = const { Cell::new(None) };
}

/// Returns the most memory that a writer of this level takes beside its output, in bytes.
pub(super) fn memory(level: i32) -> usize {
    if level <= LOW_LEVEL_MAX { 12 << 20 } else { 32 << 20 }
}

pub(crate) struct ZstdWriter {
    context: CCtx<'static>,
    level: i32,
    out: Vec<u8>,
    /// The content so far. `None` once it has exceeded [`WHOLE_MAX`].
    whole: Option<Vec<u8>>,
}

impl ZstdWriter {
    /// Appends to `out`.
    pub(super) fn new(level: i32, out: Vec<u8>) -> io::Result<ZstdWriter> {
        let mut context = KEPT.take().or_else(CCtx::try_create).ok_or(io::ErrorKind::OutOfMemory)?;
        context.reset(ResetDirective::SessionAndParameters).map_err(failure)?;
        context.set_parameter(CParameter::CompressionLevel(level)).map_err(failure)?;
        Ok(ZstdWriter { context, level, out, whole: Some(Vec::new()) })
    }

    pub(super) fn write(&mut self, plain: &[u8]) -> io::Result<()> {
        if let Some(whole) = &mut self.whole
            && whole.len() + plain.len() <= WHOLE_MAX
        {
            whole.extend_from_slice(plain);
            return Ok(());
        }

        if let Some(earlier) = self.whole.take() {
            if self.level > LOW_LEVEL_MAX {
                for limit in HIGH_LEVEL_LIMITS {
                    self.context.set_parameter(limit).map_err(failure)?;
                }
            }
            self.compress(&earlier, ZSTD_EndDirective::ZSTD_e_continue)?;
        }
        self.compress(plain, ZSTD_EndDirective::ZSTD_e_continue)
    }

    pub(super) fn written(&self) -> usize {
        self.out.len()
    }

    pub(super) fn finish(mut self) -> io::Result<Vec<u8>> {
        let whole = self.whole.take().unwrap_or_default();
        self.compress(&whole, ZSTD_EndDirective::ZSTD_e_end)?;
        if self.context.sizeof() <= KEPT_BYTES_MAX {
            KEPT.set(Some(self.context));
        }
        Ok(self.out)
    }

    fn compress(&mut self, plain: &[u8], directive: ZSTD_EndDirective) -> io::Result<()> {
        let ends_frame = directive == ZSTD_EndDirective::ZSTD_e_end;
        let mut input = InBuffer::around(plain);
        loop {
            let len = self.out.len();
            self.out.reserve(compress_bound(plain.len() - input.pos()));
            let mut output = OutBuffer::around_pos(&mut self.out, len);
            let unflushed =
                self.context.compress_stream2(&mut output, &mut input, directive).map_err(failure)?;
            if input.pos() == plain.len() && (unflushed == 0 || !ends_frame) {
                return Ok(());
            }
        }
    }
}
