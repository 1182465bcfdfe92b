//! The layout of container files, behind a trait so that a later format can be added. Each file
//! records its layout in its header page, so files with different layouts can share a disk.

use crate::format::extent::{
    self, ExtentHeader, ExtentTrailer, HEADER_BYTES, PAGE_BYTES, Salt, TRAILER_BYTES, extent_bytes,
};

/// Number of the layout that new containers get.
pub const LAYOUT_CURRENT: u32 = 1;

/// The sizes and encodings of one container file layout. Offsets and sizes are in bytes.
pub trait ContainerLayout: Send + Sync + std::fmt::Debug {
    /// Returns the layout's number in container headers. Numbers are never reused.
    fn id(&self) -> u32;
    /// Returns the offset at which the first extent may begin.
    fn first_extent(&self) -> u64;
    /// Returns the size of an extent with space for `reserved` bytes of data.
    fn extent_bytes(&self, reserved: u64) -> u64;
    /// Returns the offset of the data inside an extent.
    fn data_offset(&self) -> u64;
    /// Returns the size of an extent header in bytes.
    fn header_bytes(&self) -> usize;
    /// Returns the size of the trailer, the last bytes of an extent.
    fn trailer_bytes(&self) -> usize;
    /// Encodes the header of the extent that starts at file offset `offset`.
    fn encode_header(&self, header: &ExtentHeader, offset: u64, salt: &Salt) -> Vec<u8>;
    /// Decodes an extent header. Returns None if it is not valid.
    fn decode_header(&self, bytes: &[u8], offset: u64, salt: &Salt) -> Option<ExtentHeader>;
    /// Encodes the trailer of the extent that starts at file offset `offset`.
    fn encode_trailer(&self, trailer: &ExtentTrailer, offset: u64, salt: &Salt) -> Vec<u8>;
    /// Decodes an extent trailer. Returns None if it is not valid.
    fn decode_trailer(&self, bytes: &[u8], offset: u64, salt: &Salt) -> Option<ExtentTrailer>;
}

/// Returns the layout with the number `id`, or None if this binary does not support it.
pub fn layout(id: u32) -> Option<&'static dyn ContainerLayout> {
    static PACKED: PackedLayout = PackedLayout;
    (id == PACKED.id()).then_some(&PACKED as &dyn ContainerLayout)
}

/// Layout 1: a header page and a seal page, followed by extents that begin at page boundaries.
#[derive(Debug)]
struct PackedLayout;

impl ContainerLayout for PackedLayout {
    fn id(&self) -> u32 {
        1
    }

    fn first_extent(&self) -> u64 {
        2 * PAGE_BYTES
    }

    fn extent_bytes(&self, reserved: u64) -> u64 {
        extent_bytes(reserved)
    }

    fn data_offset(&self) -> u64 {
        HEADER_BYTES as u64
    }

    fn header_bytes(&self) -> usize {
        HEADER_BYTES
    }

    fn trailer_bytes(&self) -> usize {
        TRAILER_BYTES
    }

    fn encode_header(&self, header: &ExtentHeader, offset: u64, salt: &Salt) -> Vec<u8> {
        header.encode(offset, salt).to_vec()
    }

    fn decode_header(&self, bytes: &[u8], offset: u64, salt: &Salt) -> Option<ExtentHeader> {
        ExtentHeader::decode(bytes, offset, salt)
    }

    fn encode_trailer(&self, trailer: &ExtentTrailer, offset: u64, salt: &Salt) -> Vec<u8> {
        trailer.encode(offset, salt).to_vec()
    }

    fn decode_trailer(&self, bytes: &[u8], offset: u64, salt: &Salt) -> Option<ExtentTrailer> {
        extent::ExtentTrailer::decode(bytes, offset, salt)
    }
}
