//! Decompresses the messages of a server that has negotiated `permessage-deflate` (RFC 7692).
//!
//! A module can take over a socket after the client and the service have agreed on compression.
//! Compression is optional for each message, so the module's own messages need none.

use flate2::{Decompress, FlushDecompress, Status};
use http::HeaderMap;
use http::header::SEC_WEBSOCKET_EXTENSIONS;
use tungstenite::error::{CapacityError, ProtocolError};
use tungstenite::{Error, Message};

const EXTENSION: &[u8] = b"permessage-deflate";

/// The sender removes these bytes from the end of each message.
const MESSAGE_END: [u8; 4] = [0x00, 0x00, 0xff, 0xff];

/// The output buffer grows by at least this many bytes.
const CHUNK_SIZE: usize = 4 * 1024;

// The parts of a frame's first byte.
const COMPRESSED: u8 = 0x40;
const OPCODE: u8 = 0x0f;
const TEXT: u8 = 0x1;
const BINARY: u8 = 0x2;

/// A handshake response names an extension other than `permessage-deflate`.
pub(super) struct UnknownExtension;

/// The decompression state of one connection.
pub(super) struct Inflater {
    /// Later messages may refer to earlier ones.
    stream: Decompress,
    /// The opcode of the message that is arriving, if the message is compressed.
    opcode: Option<u8>,
    max_message: usize,
}

impl Inflater {
    /// Returns `None` if the handshake response names no extension.
    pub(super) fn from_handshake(
        headers: &HeaderMap,
        max_message: usize,
    ) -> Result<Option<Self>, UnknownExtension> {
        let lines = headers.get_all(SEC_WEBSOCKET_EXTENSIONS).iter();
        let names: Vec<_> = lines
            .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
            .filter_map(|extension| extension.split(|byte| *byte == b';').next())
            .map(<[u8]>::trim_ascii)
            .filter(|name| !name.is_empty())
            .collect();
        match names[..] {
            [] => Ok(None),
            [name] if name.eq_ignore_ascii_case(EXTENSION) => Ok(Some(Self {
                stream: Decompress::new(false),
                opcode: None,
                max_message,
            })),
            _ => Err(UnknownExtension),
        }
    }

    /// Makes the first frame of a compressed message look like plain binary data, because the codec
    /// knows no extensions.
    pub(super) fn begin_frame(&mut self, first_byte: &mut u8) {
        let opcode = *first_byte & OPCODE;
        if *first_byte & COMPRESSED != 0 && matches!(opcode, TEXT | BINARY) {
            self.opcode = Some(opcode);
            *first_byte = *first_byte & !(COMPRESSED | OPCODE) | BINARY;
        }
    }

    /// Decompresses a complete text or binary message, if it is compressed.
    pub(super) fn finish_message(&mut self, message: Message) -> Result<Message, Error> {
        let Some(opcode) = self.opcode.take() else {
            return Ok(message);
        };
        let mut data = Vec::new();
        if self.inflate(&message.into_data(), &mut data)? != Status::StreamEnd {
            self.inflate(&MESSAGE_END, &mut data)?;
        }
        if opcode == BINARY {
            return Ok(Message::binary(data));
        }
        Ok(Message::text(String::from_utf8(data)?))
    }

    fn inflate(&mut self, mut input: &[u8], output: &mut Vec<u8>) -> Result<Status, Error> {
        loop {
            output.reserve(CHUNK_SIZE);
            let read_before = self.stream.total_in();
            let written_before = output.len();
            let status = self
                .stream
                .decompress_vec(input, output, FlushDecompress::None)
                .map_err(|_| Error::Protocol(ProtocolError::NonZeroReservedBits))?;
            if output.len() > self.max_message {
                return Err(Error::Capacity(CapacityError::MessageTooLong {
                    size: output.len(),
                    max_size: self.max_message,
                }));
            }
            if status == Status::StreamEnd {
                self.stream.reset(false);
                return Ok(status);
            }
            let read = (self.stream.total_in() - read_before) as usize;
            if read == 0 && output.len() == written_before {
                return Ok(status);
            }
            input = input.get(read..).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inflater(
        extensions: &str,
        max_message: usize,
    ) -> Result<Option<Inflater>, UnknownExtension> {
        let headers =
            HeaderMap::from_iter([(SEC_WEBSOCKET_EXTENSIONS, extensions.parse().unwrap())]);
        Inflater::from_handshake(&headers, max_message)
    }

    fn receive(inflater: &mut Inflater, payload: &'static [u8]) -> Result<Message, Error> {
        let mut first_byte = 0xc1;
        inflater.begin_frame(&mut first_byte);
        assert_eq!(first_byte, 0x82);
        inflater.finish_message(Message::binary(payload))
    }

    /// The payloads are the examples of RFC 7692 §7.2.3.
    #[test]
    fn inflates_each_form_of_a_message() {
        let mut inflater = inflater("permessage-deflate; a=1", 5)
            .ok()
            .flatten()
            .unwrap();
        for payload in [
            &b"\xf2\x48\xcd\xc9\xc9\x07\x00"[..],
            b"\xf2\x00\x11\x00\x00",
            b"\x00\x05\x00\xfa\xffHello\x00",
            b"\xf3\x48\xcd\xc9\xc9\x07\x00\x00",
            b"\xf2\x48\x05\x00\x00\x00\xff\xff\xca\xc9\xc9\x07\x00",
        ] {
            assert_eq!(receive(&mut inflater, payload).unwrap(), "Hello".into());
        }
    }

    #[test]
    fn rejects_large_and_invalid_messages_and_other_extensions() {
        let mut small = inflater("permessage-deflate", 4).ok().flatten().unwrap();
        let result = receive(&mut small, b"\xf2\x48\xcd\xc9\xc9\x07\x00");
        assert!(matches!(result, Err(Error::Capacity(_))));
        let mut other = inflater("permessage-deflate", 4).ok().flatten().unwrap();
        assert!(matches!(
            receive(&mut other, b"\xff"),
            Err(Error::Protocol(_))
        ));
        assert!(inflater("permessage-deflate, x-other", 4).is_err());
    }
}
