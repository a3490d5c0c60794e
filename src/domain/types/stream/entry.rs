//! `StreamEntry`: an entry of a stream, and its form as a value.

use crate::record::packed::varint;
use crate::record::packed::varint::Reader;
use crate::{Value, ValueKind};

use super::id::StreamId;

/// An entry of a stream. It borrows its fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamEntry<'a> {
    /// Its id.
    pub id: StreamId,
    /// Its *run*: the entries that one process has added in a row.
    pub run: u64,
    /// The id of the entry before it in its run, or zero. So a group notices an entry that has not arrived yet.
    pub previous: StreamId,
    pub(crate) fields: &'a [u8],
}

impl<'a> StreamEntry<'a> {
    /// The value of an entry. `fields` has a name, its value, the next name, and so on.
    pub fn value(
        id: StreamId,
        run: u64,
        previous: StreamId,
        fields: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Value {
        let mut out = Vec::with_capacity(256);
        id.write(&mut out);
        out.extend_from_slice(&run.to_le_bytes());
        StreamId::new(id.millis.wrapping_sub(previous.millis), previous.sequence).write(&mut out);
        for field in fields {
            varint::push_bytes(&mut out, field.as_ref());
        }
        Value::build(ValueKind::StreamEntry as u8, &out, None)
    }

    /// Decodes an entry from the bytes of its value.
    pub fn read(bytes: &'a [u8]) -> Self {
        let mut reader = Reader(bytes);
        let (id, run) = (StreamId::read(&mut reader), reader.word());
        let StreamId { millis: earlier, sequence } = StreamId::read(&mut reader);
        let previous = StreamId::new(id.millis.wrapping_sub(earlier), sequence);
        Self { id, run, previous, fields: reader.rest() }
    }

    /// The fields of the entry: a name, its value, the next name, and so on.
    pub fn fields(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let mut reader = Reader(self.fields);
        std::iter::from_fn(move || (!reader.0.is_empty()).then(|| reader.bytes()))
    }
}
