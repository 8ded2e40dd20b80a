//! Values that serde knows: as JSON in a string or document, or as the fields of a hash.

use std::collections::HashMap;
use std::str::FromStr;

use serde::de::value::{MapDeserializer, StringDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde::{Serialize, forward_to_deserialize_any};
use serde_json::Value as Tree;

use super::{Args, FromReply, ToArgs, Value};
use crate::error::{Error, Result};

/// A value that is stored as JSON, in one string or in a document:
///
/// ```no_run
/// # async fn example(client: quorate::client::Client) -> Result<(), quorate::client::Error> {
/// use quorate::client::Json;
///
/// client.set_as("sizes", Json([38, 39, 40])).await?;
/// let Json(sizes): Json<Vec<u8>> = client.get_as("sizes").await?;
///
/// client.json_set("shoe", "$", Json(&sizes)).await?;
/// client.json_set("shoe", "$[0]", Json(37)).await?;
/// let Json(small): Json<Vec<u8>> = client.json_get("shoe", "$[?(@ < 40)]").await?;
/// # Ok(()) }
/// ```
///
/// A value that serde can't write, such as a map whose keys are maps, fails its request with [`Error::Invalid`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Json<T>(pub T);

impl<T: Serialize> ToArgs for Json<T> {
    fn to_args(&self, args: &mut Args) {
        match serde_json::to_vec(&self.0) {
            Ok(text) => args.push(&text),
            Err(e) => args.error = Some(format!("the value can't be written as JSON: {e}").into()),
        }
    }
}

impl<T: DeserializeOwned> FromReply for Json<T> {
    fn from_reply(reply: Value) -> Result<Json<T>> {
        let text = bytes::Bytes::from_reply(reply)?;
        let value = serde_json::from_slice(&text);
        value
            .map(Json)
            .map_err(|e| Error::Invalid(format!("the value is not the JSON that was expected: {e}")))
    }
}

/// A struct that is stored as the fields of a hash. Fields that are `None` are left out. Those that are neither text nor numbers are JSON.
///
/// ```no_run
/// # async fn example(client: quorate::client::Client) -> Result<(), quorate::client::Error> {
/// use quorate::client::Fields;
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct User {
///     name: String,
///     age: u8,
/// }
///
/// client.hset("user:1", Fields(User { name: "Ann".into(), age: 30 })).await?;
/// client.hincrby("user:1", "age", 1).await?;
/// let Fields(ann): Fields<User> = client.hgetall("user:1").await?;
/// assert_eq!(ann.age, 31);
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fields<T>(pub T);

impl<T: Serialize> ToArgs for Fields<T> {
    fn to_args(&self, args: &mut Args) {
        let Ok(Tree::Object(fields)) = serde_json::to_value(&self.0) else {
            return;
        };
        for (name, value) in fields {
            match value {
                Tree::Null => {}
                Tree::String(text) => (name, text).to_args(args),
                other => (name, other.to_string()).to_args(args),
            }
        }
    }
}

impl<T: DeserializeOwned> FromReply for Fields<T> {
    fn from_reply(reply: Value) -> Result<Fields<T>> {
        let fields: HashMap<String, String> = HashMap::from_reply(reply)?;
        let fields = fields.into_iter().map(|(name, text)| (name, Field(text)));
        let value = T::deserialize(MapDeserializer::new(fields));
        value.map(Fields).map_err(|e: serde_json::Error| {
            Error::Invalid(format!("the hash doesn't have the expected fields: {e}"))
        })
    }

    fn is_absent(reply: &Value) -> bool {
        matches!(reply, Value::Nil) || matches!(reply, Value::Map(fields) if fields.is_empty())
    }
}

type Parsed<T> = serde_json::Result<T>;

/// The text of a field, which becomes what the struct wants.
struct Field(String);

impl IntoDeserializer<'_, serde_json::Error> for Field {
    type Deserializer = Field;

    fn into_deserializer(self) -> Field {
        self
    }
}

impl Field {
    fn parsed<T: FromStr>(&self) -> Parsed<T> {
        let wrong = |_| serde::de::Error::custom(format!("{:?} isn't a number of this type", self.0));
        self.0.parse().map_err(wrong)
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Parsed<V::Value> {
            visitor.$visit(self.parsed()?)
        })*
    };
}

impl<'de> Deserializer<'de> for Field {
    type Error = serde_json::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Parsed<V::Value> {
        visitor.visit_string(self.0)
    }

    numbers! {
        deserialize_bool visit_bool
        deserialize_i8 visit_i8 deserialize_i16 visit_i16 deserialize_i32 visit_i32 deserialize_i64 visit_i64
        deserialize_u8 visit_u8 deserialize_u16 visit_u16 deserialize_u32 visit_u32 deserialize_u64 visit_u64
        deserialize_f32 visit_f32 deserialize_f64 visit_f64
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Parsed<V::Value> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Parsed<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Parsed<V::Value> {
        if variants.contains(&self.0.as_str()) {
            return StringDeserializer::new(self.0).deserialize_enum(name, variants, visitor);
        }
        tree(&self.0)?.deserialize_enum(name, variants, visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Parsed<V::Value> {
        tree(&self.0)?.deserialize_seq(visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Parsed<V::Value> {
        tree(&self.0)?.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Parsed<V::Value> {
        tree(&self.0)?.deserialize_map(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Parsed<V::Value> {
        tree(&self.0)?.deserialize_struct(name, fields, visitor)
    }

    forward_to_deserialize_any! {
        i128 u128 char str string bytes byte_buf unit unit_struct tuple_struct identifier ignored_any
    }
}

fn tree(text: &str) -> Parsed<Tree> {
    serde_json::from_str(text)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    enum Level {
        Gold,
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct User {
        name: String,
        age: u8,
        score: f64,
        active: bool,
        level: Level,
        email: Option<String>,
        phone: Option<String>,
        tags: Vec<String>,
    }

    #[test]
    fn a_hash_that_does_not_exist_is_none() {
        assert_eq!(
            Option::<Fields<User>>::from_reply(Value::Map(Vec::new())),
            Ok(None)
        );
    }

    #[test]
    fn structs_survive_as_fields_of_a_hash() {
        let user = User {
            name: "7".into(),
            age: 30,
            score: 1.5,
            active: true,
            level: Level::Gold,
            email: Some("5".into()),
            phone: None,
            tags: vec!["a".into(), "b".into()],
        };
        let mut args = Args::default();
        Fields(user.clone()).to_args(&mut args);
        assert_eq!(args.count, 14, "all but the phone");
        let texts = [
            ("name", "7"),
            ("age", "30"),
            ("score", "1.5"),
            ("active", "true"),
            ("level", "Gold"),
            ("email", "5"),
            ("tags", r#"["a","b"]"#),
            ("unknown", "x"),
        ];
        let text = |text: &'static str| Value::Text(text.into());
        let reply = texts.map(|(name, value)| (text(name), text(value)));
        assert_eq!(Fields::from_reply(Value::Map(reply.to_vec())), Ok(Fields(user)));
        let wrong = Fields::<User>::from_reply(Value::Map(vec![(text("age"), text("old"))]));
        assert!(matches!(wrong, Err(Error::Invalid(_))));
    }
}
