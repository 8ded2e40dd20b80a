//! `cjson.encode`: writes Lua values as JSON, with the rules and errors of lua-cjson.

use mlua::{Error, Lua, Table, Value};

use super::DEPTH_MAX;
use super::settings::{Invalid, Settings};
use crate::convert::{located, number};
use crate::memory::output_max;
use crate::stopping::Progress;
use quorate_base::float::general_with;

struct Encoder<'a> {
    lua: &'a Lua,
    settings: Settings,
    out: Vec<u8>,
    bytes_max: usize,
    progress: Progress,
}

pub(crate) fn encode(lua: &Lua, settings: Settings, value: &Value) -> mlua::Result<Vec<u8>> {
    let mut encoder = Encoder {
        lua,
        settings,
        out: Vec::new(),
        bytes_max: output_max(lua),
        progress: Progress::default(),
    };
    encoder.value(value, 0)?;
    Ok(encoder.out)
}

impl Encoder<'_> {
    fn cannot(&self, value: &Value, why: &str) -> Error {
        located(
            self.lua,
            &format!("Cannot serialise {}: {why}", value.type_name()),
        )
    }

    fn value(&mut self, value: &Value, depth: i32) -> mlua::Result<()> {
        self.progress.step(self.lua)?;
        // The interpreter's memory limit doesn't cover `out`, and a table with few items but a large last index needs much of it.
        if self.out.len() > self.bytes_max {
            return Err(located(self.lua, "not enough memory"));
        }
        match value {
            Value::Nil => self.out.extend(b"null"),
            value if value.is_null() => self.out.extend(b"null"),
            Value::Boolean(yes) => self.out.extend(yes.to_string().bytes()),
            Value::Integer(_) | Value::Number(_) => self.number(value)?,
            Value::String(text) => self.quote(&text.as_bytes()),
            Value::Table(table) => self.table(value, table, depth + 1)?,
            other => return Err(self.cannot(other, "type not supported")),
        }
        Ok(())
    }

    fn number(&mut self, value: &Value) -> mlua::Result<()> {
        let wanted = number(value).unwrap_or_default();
        if !wanted.is_finite() {
            match self.settings.encode_invalid {
                Invalid::Refused => return Err(self.cannot(value, "must not be NaN or Inf")),
                Invalid::Null => self.out.extend(b"null"),
                Invalid::Written if wanted.is_nan() => self.out.extend(b"nan"),
                Invalid::Written => self.out.extend(general_with(wanted, 1).bytes()),
            }
            return Ok(());
        }
        let text = general_with(wanted, self.settings.precision);
        self.out.extend(text.bytes());
        Ok(())
    }

    fn quote(&mut self, text: &[u8]) {
        let out = &mut self.out;
        out.push(b'"');
        for &byte in text {
            match byte {
                b'"' => out.extend(b"\\\""),
                b'\\' => out.extend(b"\\\\"),
                b'/' => out.extend(b"\\/"),
                0x08 => out.extend(b"\\b"),
                0x0c => out.extend(b"\\f"),
                b'\n' => out.extend(b"\\n"),
                b'\r' => out.extend(b"\\r"),
                b'\t' => out.extend(b"\\t"),
                0..=0x1f | 0x7f => out.extend(format!("\\u{byte:04x}").bytes()),
                _ => out.push(byte),
            }
        }
        out.push(b'"');
    }

    /// The largest index, if the table becomes a JSON array: all its keys are positive integers, and it isn't too sparse.
    fn array_len(&self, value: &Value, table: &Table) -> mlua::Result<Option<i64>> {
        let (mut largest, mut items) = (0_i64, 0_i64);
        for pair in table.pairs::<Value, Value>() {
            let index = match pair?.0 {
                Value::Integer(index) if index > 0 => index,
                #[expect(clippy::cast_possible_truncation, reason = "checked")]
                Value::Number(index) if index > 0.0 && index.fract() == 0.0 && index < 1e15 => index as i64,
                _ => return Ok(None),
            };
            largest = largest.max(index);
            items += 1;
        }
        let (ratio, safe) = (
            i64::from(self.settings.sparse_ratio),
            i64::from(self.settings.sparse_safe),
        );
        if ratio > 0 && largest > items.saturating_mul(ratio) && largest > safe {
            if !self.settings.sparse_convert {
                return Err(self.cannot(value, "excessively sparse array"));
            }
            return Ok(None);
        }
        Ok((items > 0).then_some(largest))
    }

    fn table(&mut self, value: &Value, table: &Table, depth: i32) -> mlua::Result<()> {
        if depth > self.settings.encode_depth.min(DEPTH_MAX) {
            let why = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(located(self.lua, &why));
        }
        if let Some(len) = self.array_len(value, table)? {
            self.out.push(b'[');
            for at in 1..=len {
                if at > 1 {
                    self.out.push(b',');
                }
                self.value(&table.raw_get::<Value>(at)?, depth)?;
            }
            self.out.push(b']');
            return Ok(());
        }
        self.out.push(b'{');
        let mut first = true;
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            if !std::mem::take(&mut first) {
                self.out.push(b',');
            }
            match &key {
                Value::String(name) => self.quote(&name.as_bytes()),
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"');
                    self.number(&key)?;
                    self.out.push(b'"');
                }
                _ => return Err(self.cannot(&key, "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }
}
