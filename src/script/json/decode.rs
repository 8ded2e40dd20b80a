//! `cjson.decode`: parses JSON into Lua values. Accepts what lua-cjson accepts, which is more than JSON, and raises the same errors.

use mlua::{Error, Lua, Value};

use super::DEPTH_MAX;
use super::settings::Settings;
use crate::convert::located;

#[derive(Debug, Clone, PartialEq)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Colon,
    Comma,
    End,
    Null,
    Boolean(bool),
    Number(f64),
    String(Vec<u8>),
    /// No valid token; the text says why.
    Error(&'static str),
}

impl Token {
    /// The token's name in error messages.
    fn name(&self) -> &'static str {
        match self {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ArrayBegin => "T_ARR_BEGIN",
            Token::ArrayEnd => "T_ARR_END",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::Null => "T_NULL",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Number(_) => "T_NUMBER",
            Token::String(_) => "T_STRING",
            Token::Error(why) => why,
        }
    }
}

struct Decoder<'a> {
    lua: &'a Lua,
    settings: Settings,
    text: &'a [u8],
    /// Offset of the next byte to read.
    at: usize,
    /// Offset of the last token, or of the error in it.
    token_at: usize,
    depth: i32,
}

pub(crate) fn decode(lua: &Lua, settings: Settings, text: &[u8]) -> mlua::Result<Value> {
    if text.len() >= 2 && text[..2].contains(&0) {
        return Err(located(lua, "JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut decoder = Decoder {
        lua,
        settings,
        text,
        at: 0,
        token_at: 0,
        depth: 0,
    };
    let first = decoder.next();
    let value = decoder.value(first)?;
    match decoder.next() {
        Token::End => Ok(value),
        other => Err(decoder.expected("the end", &other)),
    }
}

impl Decoder<'_> {
    fn expected(&self, what: &str, found: &Token) -> Error {
        let (found, at) = (found.name(), self.token_at + 1);
        located(
            self.lua,
            &format!("Expected {what} but found {found} at character {at}"),
        )
    }

    /// The byte at an offset. Returns 0 after the end, like a C string.
    fn byte(&self, at: usize) -> u8 {
        self.text.get(at).copied().unwrap_or(0)
    }

    fn next(&mut self) -> Token {
        while matches!(self.byte(self.at), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.token_at = self.at;
        let single = match self.byte(self.at) {
            b'{' => Token::ObjectBegin,
            b'}' => Token::ObjectEnd,
            b'[' => Token::ArrayBegin,
            b']' => Token::ArrayEnd,
            b':' => Token::Colon,
            b',' => Token::Comma,
            0 => return Token::End,
            b'"' => return self.string(),
            _ => return self.word(),
        };
        self.at += 1;
        single
    }

    /// Reads a number, `true`, `false` or `null`.
    fn word(&mut self) -> Token {
        let rest = &self.text[self.at..];
        let invalid = is_invalid_number(rest);
        if matches!(rest[0], b'-' | b'0'..=b'9') {
            if invalid && !self.settings.decode_invalid {
                return Token::Error("invalid number");
            }
            return self.number();
        }
        for (word, token) in [
            ("true", Token::Boolean(true)),
            ("false", Token::Boolean(false)),
            ("null", Token::Null),
        ] {
            if rest.starts_with(word.as_bytes()) {
                self.at += word.len();
                return token;
            }
        }
        if invalid && self.settings.decode_invalid {
            return self.number();
        }
        Token::Error("invalid token")
    }

    fn number(&mut self) -> Token {
        match read_number(&self.text[self.at..]) {
            Some((number, len)) => {
                self.at += len;
                Token::Number(number)
            }
            None => Token::Error("invalid number"),
        }
    }

    fn string(&mut self) -> Token {
        let mut text = Vec::new();
        self.at += 1;
        loop {
            let byte = match self.byte(self.at) {
                b'"' => break,
                0 => return self.wrong("unexpected end of string"),
                b'\\' => match self.byte(self.at + 1) {
                    b'u' => {
                        let Some((character, len)) = self.unicode() else {
                            return self.wrong("invalid unicode escape code");
                        };
                        self.at += len;
                        text.extend(character);
                        continue;
                    }
                    escaped => {
                        let Some(byte) = unescaped(escaped) else {
                            return self.wrong("invalid escape code");
                        };
                        self.at += 1;
                        byte
                    }
                },
                byte => byte,
            };
            text.push(byte);
            self.at += 1;
        }
        self.at += 1;
        Token::String(text)
    }

    fn wrong(&mut self, why: &'static str) -> Token {
        self.token_at = self.at;
        Token::Error(why)
    }

    /// Decodes `\uXXXX`, or a surrogate pair of them. Returns the character in UTF-8 and the length of the escape code.
    fn unicode(&self) -> Option<(Vec<u8>, usize)> {
        let hex = |at: usize| {
            let digits = self.text.get(at..at + 4)?;
            let digit = |all: u32, &byte: &u8| Some(all << 4 | char::from(byte).to_digit(16)?);
            digits.iter().try_fold(0, digit)
        };
        let first = hex(self.at + 2)?;
        let (code, len) = if first & 0xf800 == 0xd800 {
            let is_pair = first & 0x400 == 0 && self.text.get(self.at + 6..self.at + 8)? == b"\\u";
            let second = hex(self.at + 8).filter(|code| is_pair && code & 0xfc00 == 0xdc00)?;
            (((first & 0x3ff) << 10 | second & 0x3ff) + 0x1_0000, 12)
        } else {
            (first, 6)
        };
        let character = char::from_u32(code)?;
        Some((character.to_string().into_bytes(), len))
    }

    fn value(&mut self, token: Token) -> mlua::Result<Value> {
        match token {
            Token::String(text) => self.lua.create_string(text).map(Value::String),
            Token::Number(number) => Ok(Value::Number(number)),
            Token::Boolean(yes) => Ok(Value::Boolean(yes)),
            Token::Null => Ok(Value::NULL),
            Token::ObjectBegin => self.object(),
            Token::ArrayBegin => self.array(),
            other => Err(self.expected("value", &other)),
        }
    }

    fn descend(&mut self) -> mlua::Result<()> {
        self.depth += 1;
        if self.depth <= self.settings.decode_depth.min(DEPTH_MAX) {
            return Ok(());
        }
        let (depth, at) = (self.depth, self.at);
        let why = format!("Found too many nested data structures ({depth}) at character {at}");
        Err(located(self.lua, &why))
    }

    fn object(&mut self) -> mlua::Result<Value> {
        self.descend()?;
        let table = self.lua.create_table()?;
        let mut token = self.next();
        while token != Token::ObjectEnd {
            let Token::String(name) = token else {
                return Err(self.expected("object key string", &token));
            };
            match self.next() {
                Token::Colon => {}
                other => return Err(self.expected("colon", &other)),
            }
            let value = self.next();
            table.raw_set(self.lua.create_string(name)?, self.value(value)?)?;
            match self.next() {
                Token::ObjectEnd => break,
                Token::Comma => token = self.next(),
                other => return Err(self.expected("comma or object end", &other)),
            }
            if token == Token::ObjectEnd {
                return Err(self.expected("object key string", &token));
            }
        }
        self.depth -= 1;
        Ok(Value::Table(table))
    }

    fn array(&mut self) -> mlua::Result<Value> {
        self.descend()?;
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if token != Token::ArrayEnd {
            for at in 1.. {
                table.raw_set(at, self.value(token)?)?;
                match self.next() {
                    Token::ArrayEnd => break,
                    Token::Comma => token = self.next(),
                    other => return Err(self.expected("comma or array end", &other)),
                }
            }
        }
        self.depth -= 1;
        Ok(Value::Table(table))
    }
}

fn unescaped(byte: u8) -> Option<u8> {
    Some(match byte {
        b'"' | b'\\' | b'/' => byte,
        b'b' => 0x08,
        b't' => b'\t',
        b'n' => b'\n',
        b'f' => 0x0c,
        b'r' => b'\r',
        _ => return None,
    })
}

fn starts_with_word(text: &[u8], word: &[u8]) -> bool {
    text.get(..word.len())
        .is_some_and(|start| start.eq_ignore_ascii_case(word))
}

/// True if C's `strtod` accepts the number but JSON doesn't allow it: a `+`, a leading zero, hexadecimal, infinity or NaN.
fn is_invalid_number(text: &[u8]) -> bool {
    let text = match text {
        [b'+', ..] => return true,
        [b'-', rest @ ..] => rest,
        _ => text,
    };
    match text {
        [b'0', next, ..] => matches!(next, b'x' | b'X' | b'0'..=b'9'),
        _ => starts_with_word(text, b"inf") || starts_with_word(text, b"nan"),
    }
}

/// Parses the number at the beginning of `text` like C's `strtod`. Returns it with its length in bytes.
fn read_number(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text.first(), Some(b'+' | b'-')));
    let negative = text.first() == Some(&b'-');
    let signed = |number: f64| if negative { -number } else { number };
    let rest = &text[sign..];
    for (word, number) in [
        ("infinity", f64::INFINITY),
        ("inf", f64::INFINITY),
        ("nan", f64::NAN),
    ] {
        if starts_with_word(rest, word.as_bytes()) {
            return Some((signed(number), sign + word.len()));
        }
    }
    if starts_with_word(rest, b"0x") && rest.get(2).is_some_and(u8::is_ascii_hexdigit) {
        let digits = rest[2..].iter().take_while(|byte| byte.is_ascii_hexdigit());
        let digits: Vec<u32> = digits.filter_map(|&byte| char::from(byte).to_digit(16)).collect();
        let number = digits
            .iter()
            .fold(0.0, |all, &digit| all * 16.0 + f64::from(digit));
        return Some((signed(number), sign + 2 + digits.len()));
    }
    let digits = |from: usize| {
        rest[from..]
            .iter()
            .take_while(|byte| byte.is_ascii_digit())
            .count()
    };
    let mut len = digits(0);
    let mut count = len;
    if rest.get(len) == Some(&b'.') {
        let fraction = digits(len + 1);
        count += fraction;
        len += 1 + fraction;
    }
    if count == 0 {
        return None;
    }
    if matches!(rest.get(len), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(rest.get(len + 1), Some(b'+' | b'-')));
        let exponent = digits((len + 1 + sign).min(rest.len()));
        if exponent > 0 {
            len += 1 + sign + exponent;
        }
    }
    let number: f64 = std::str::from_utf8(&rest[..len]).ok()?.parse().ok()?;
    Some((signed(number), sign + len))
}
