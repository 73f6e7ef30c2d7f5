//! Streams a byte range of a file as a response body. Data in the page cache is read inline, and
//! all other data on a blocking thread.

use crate::root::OpenFile;
use bytes::{Bytes, BytesMut};
use http_body::{Body, Frame, SizeHint};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::task::JoinHandle;

/// The maximum frame size, which is also the memory that a slow client can hold.
const CHUNK: u64 = 128 * 1024;

pub(crate) struct FileBody {
    file: Arc<OpenFile>,
    unread: Range<u64>,
    /// The previous frame, whose buffer is reused once it has been sent.
    last_frame: Bytes,
    reading: Option<JoinHandle<(BytesMut, io::Result<usize>)>>,
}

impl FileBody {
    pub(crate) fn new(file: Arc<OpenFile>, unread: Range<u64>) -> Self {
        Self {
            file,
            unread,
            last_frame: Bytes::new(),
            reading: None,
        }
    }

    fn buffer(&mut self) -> BytesMut {
        let mut buffer = std::mem::take(&mut self.last_frame)
            .try_into_mut()
            .unwrap_or_default();
        buffer.resize(CHUNK.min(self.unread.end - self.unread.start) as usize, 0);
        buffer
    }

    fn frame(&mut self, mut buffer: BytesMut, read: usize) -> io::Result<Frame<Bytes>> {
        if read == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the file was truncated while it was being read",
            ));
        }
        buffer.truncate(read);
        self.unread.start += read as u64;
        let data = buffer.freeze();
        if !self.unread.is_empty() {
            self.last_frame = data.clone();
        }
        Ok(Frame::data(data))
    }
}

impl Body for FileBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        loop {
            if let Some(reading) = &mut self.reading {
                let result = ready!(Pin::new(reading).poll(cx));
                self.reading = None;
                let (buffer, read) = result?;
                return Poll::Ready(Some(self.frame(buffer, read?)));
            }
            if self.unread.is_empty() {
                return Poll::Ready(None);
            }
            let mut buffer = self.buffer();
            let offset = self.unread.start;
            if let Some(read) = read_cached(&self.file, &mut buffer, offset) {
                return Poll::Ready(Some(self.frame(buffer, read)));
            }
            let opened = self.file.clone();
            self.reading = Some(tokio::task::spawn_blocking(move || {
                let read = opened.file.read_at(&mut buffer, offset);
                (buffer, read)
            }));
        }
    }

    fn is_end_stream(&self) -> bool {
        self.unread.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.unread.end - self.unread.start)
    }
}

/// Reads from the page cache. Returns `None` if the read would block or the file system does not
/// support non-blocking reads.
#[cfg(target_os = "linux")]
fn read_cached(opened: &OpenFile, buffer: &mut [u8], offset: u64) -> Option<usize> {
    use rustix::io::{ReadWriteFlags, preadv2};
    let read = preadv2(
        &opened.file,
        &mut [io::IoSliceMut::new(buffer)],
        offset,
        ReadWriteFlags::NOWAIT,
    );
    read.ok().filter(|read| *read > 0)
}

#[cfg(not(target_os = "linux"))]
fn read_cached(_: &OpenFile, _: &mut [u8], _: u64) -> Option<usize> {
    None
}
