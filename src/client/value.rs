//! Replies of any type.

use bytes::Bytes;
use redis_protocol::resp3::types::{BytesFrame, VerbatimStringFormat};

/// A reply of any type, for commands whose reply has no fixed form. Most programs let [`FromReply`](super::FromReply) turn it into their
/// own types.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Value {
    /// There is no such key, field or element.
    Nil,
    Int(i64),
    Double(f64),
    Bool(bool),
    /// A string of any bytes.
    Text(Bytes),
    /// A short word of the server, such as `OK`.
    Status(Bytes),
    /// Text with its format, such as `txt`.
    Formatted([u8; 3], Bytes),
    /// An integer that may be larger than an `i64`, in decimal digits.
    BigNumber(Bytes),
    /// An error inside an array. As a whole reply it becomes an [`Error`](super::Error).
    Error(Bytes),
    Array(Vec<Value>),
    Set(Vec<Value>),
    Map(Vec<(Value, Value)>),
    /// A message that answers no request.
    Push(Vec<Value>),
}

impl Value {
    /// What the value is, for errors.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Int(_) | Value::BigNumber(_) => "an integer",
            Value::Double(_) => "a number",
            Value::Bool(_) => "a boolean",
            Value::Text(_) | Value::Formatted(..) => "a string",
            Value::Status(_) => "a status",
            Value::Error(_) => "an error",
            Value::Array(_) | Value::Push(_) => "an array",
            Value::Set(_) => "a set",
            Value::Map(_) => "a map",
        }
    }

    /// Whether a reply says that its node reaches no majority. Another node may.
    pub(super) fn is_cut_off(&self) -> bool {
        matches!(self, Value::Error(text) if text.starts_with(b"CLUSTERDOWN"))
    }

    /// The bytes of a string.
    pub(super) fn text(&self) -> Option<&Bytes> {
        match self {
            Value::Text(text) | Value::Status(text) | Value::Formatted(_, text) | Value::BigNumber(text) => {
                Some(text)
            }
            _ => None,
        }
    }

    /// Whether the value can be a key of a map or a member of a set there.
    fn is_scalar(&self) -> bool {
        !matches!(
            self,
            Value::Array(_) | Value::Set(_) | Value::Map(_) | Value::Push(_)
        )
    }
}

fn array(items: Vec<Value>) -> BytesFrame {
    BytesFrame::Array {
        data: items.into_iter().map(BytesFrame::from).collect(),
        attributes: None,
    }
}

fn map(pairs: Vec<(Value, Value)>) -> BytesFrame {
    if pairs.iter().all(|(key, _)| key.is_scalar()) {
        let pairs = pairs.into_iter().map(|(key, value)| (key.into(), value.into()));
        return BytesFrame::Map {
            data: pairs.collect(),
            attributes: None,
        };
    }
    array(
        pairs
            .into_iter()
            .map(|(key, value)| Value::Array(vec![key, value]))
            .collect(),
    )
}

fn set(items: Vec<Value>) -> BytesFrame {
    if !items.iter().all(Value::is_scalar) {
        return array(items);
    }
    BytesFrame::Set {
        data: items.into_iter().map(BytesFrame::from).collect(),
        attributes: None,
    }
}

/// The form in which [`Client::command`](super::Client::command) returns replies.
impl From<Value> for BytesFrame {
    fn from(value: Value) -> BytesFrame {
        let attributes = None;
        match value {
            Value::Nil => BytesFrame::Null,
            Value::Int(data) => BytesFrame::Number { data, attributes },
            Value::Double(data) => BytesFrame::Double { data, attributes },
            Value::Bool(data) => BytesFrame::Boolean { data, attributes },
            Value::Text(data) => BytesFrame::BlobString { data, attributes },
            Value::Status(data) => BytesFrame::SimpleString { data, attributes },
            Value::BigNumber(data) => BytesFrame::BigNumber { data, attributes },
            Value::Formatted(format, data) => BytesFrame::VerbatimString {
                data,
                format: match &format {
                    b"mkd" => VerbatimStringFormat::Markdown,
                    _ => VerbatimStringFormat::Text,
                },
                attributes,
            },
            Value::Error(text) => BytesFrame::SimpleError {
                data: String::from_utf8_lossy(&text).into_owned().into(),
                attributes,
            },
            Value::Array(items) => array(items),
            Value::Set(items) => set(items),
            Value::Map(pairs) => map(pairs),
            Value::Push(items) => BytesFrame::Push {
                data: items.into_iter().map(BytesFrame::from).collect(),
                attributes,
            },
        }
    }
}
