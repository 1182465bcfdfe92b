//! Reads a range of a stored object, and decrypts it if the object is encrypted.
//!
//! Not here: the memory for it, which the caller reserves (`object::download`, `store`), replicas
//! and checksums (client).

use std::ops::Range;

use bytes::Bytes;
use client::key_reader::KeyCursor;
use wire::om::{BucketRef, DataKey, KeyFound, LayoutPage};
use wire::segments::stored_range;
use wire::status::Failure;

use crate::access::request::RequestContext;
use crate::body::encryption::Decryptor;

/// A range of an object that is being read.
pub(crate) struct ObjectReader {
    /// Reads the bytes as they are stored.
    pub(crate) stored: KeyCursor,
    decryptor: Option<Box<Decryptor>>,
}

impl ObjectReader {
    /// Prepares to read a version that was just looked up. It is boxed, because several futures
    /// pass it on.
    pub(crate) fn open(
        context: &RequestContext,
        bucket: BucketRef,
        found: KeyFound,
        bytes: Range<u64>,
        data_key: Option<&DataKey>,
    ) -> Box<Self> {
        let KeyFound { info, layout, .. } = found;
        let size = info.head.size;
        let (range, decryptor) = match data_key {
            Some(key) => (
                stored_range(size, &info.parts, &bytes),
                Some(Box::new(Decryptor::new(key, size, info.parts, bytes))),
            ),
            None => (bytes, None),
        };

        let nothing = || LayoutPage {
            start: 0,
            entries: Vec::new(),
            tokens: Vec::new(),
            locations: Vec::new(),
        };
        let stored = context.gateway.reader.cursor(
            bucket,
            info.write_id,
            layout.unwrap_or_else(nothing),
            range,
        );
        Box::new(Self { stored, decryptor })
    }

    /// Returns the next bytes, or None at the end of the range.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Failure> {
        let Some(decryptor) = &mut self.decryptor else { return self.stored.next().await };
        while let Some(data) = self.stored.next().await? {
            let plain = decryptor.add(data)?;
            if !plain.is_empty() {
                return Ok(Some(plain));
            }
        }
        decryptor.check_end().map(|()| None)
    }

    /// Frees all buffers, here and in the datanode. Reading goes on at `position`, which is in the
    /// bytes that were returned last or at their end.
    pub(crate) fn rewind(&mut self, position: u64) {
        self.stored
            .seek(self.decryptor.as_mut().map_or(position, |decryptor| decryptor.rewind(position)));
    }
}
