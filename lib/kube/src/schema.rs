//! The kinds and fields of Kubernetes, from the table that `schema/main.go` generates.
//!
//! ```text
//! kind apps/v1 Deployment apps/v1.Deployment namespaced      or `cluster`, or `-` if it is no resource
//! type core/v1.Volume 1,name,string 2,,core/v1.VolumeSource  number, name in JSON, type, and `omit` or `null`
//! ```
//! A field without a name is inlined. `[]T` is a list, `{}T` a map, and `<T` a message with `T` as field 1.

use std::collections::HashMap;
use std::sync::{LazyLock, OnceLock};

const TABLE: &str = include_str!("../schema/table.txt");

/// The line of a struct in the table, and its fields once they are parsed.
type Struct = (&'static str, OnceLock<Vec<Field>>);

/// The line of each struct. It is parsed when the struct is first used.
static STRUCTS: LazyLock<HashMap<&str, Struct>> = LazyLock::new(|| {
    let lines = TABLE.lines().filter_map(|line| line.strip_prefix("type "));
    let named = lines.map(|line| line.split_once(' ').unwrap_or((line, "")));
    named.map(|(name, fields)| (name, (fields, OnceLock::new()))).collect()
});

pub(crate) static KINDS: LazyLock<Vec<Kind>> = LazyLock::new(|| {
    let parse = |line: &'static str| {
        let [api_version, name, type_name, scope] = line.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let is_namespaced = (scope != "-").then_some(scope == "namespaced");
        Some(Kind { api_version, name, type_name, is_namespaced })
    };
    TABLE.lines().filter_map(|line| parse(line.strip_prefix("kind ")?)).collect()
});

pub(crate) const METADATA: &str = "meta/v1.ObjectMeta";
pub(crate) const JSON_SCHEMA: &str = "apiextensions/v1.JSONSchemaProps";

pub(crate) struct Kind {
    pub(crate) api_version: &'static str,
    pub(crate) name: &'static str,
    pub(crate) type_name: &'static str,
    /// `None` if objects of this kind are only sent, or are internal to the API server.
    pub(crate) is_namespaced: Option<bool>,
}

pub(crate) struct Field {
    pub(crate) number: u32,
    /// Empty if the fields of its struct are those of the outer one.
    pub(crate) name: &'static str,
    pub(crate) of: Type,
    pub(crate) if_empty: IfEmpty,
}

/// How JSON shows a field without content.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfEmpty {
    /// As it is stored; left out if it is not.
    AsStored,
    /// Left out, also if it is stored with a zero value.
    Omit,
    /// `null` if it is not stored.
    Null,
}

pub(crate) enum Type {
    String,
    Bytes,
    Bool,
    Int,
    Double,
    List(Box<Type>),
    Map(Box<Type>),
    Wrapped(Box<Type>),
    Struct(&'static str),
    // These are messages in protobuf, and something else in JSON.
    Time,
    MicroTime,
    Quantity,
    IntOrString,
    Json,
    SchemaOrList,
    SchemaOrBool,
    SchemaOrStrings,
}

pub(crate) fn find_kind(api_version: &str, name: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.name == name && kind.api_version == api_version)
}

pub(crate) fn fields(type_name: &str) -> &'static [Field] {
    let (line, parsed) = STRUCTS.get(type_name).expect("the table has each type that it names");
    parsed.get_or_init(|| line.split_whitespace().map(parse_field).collect())
}

fn parse_field(text: &'static str) -> Field {
    let mut parts = text.split(',');
    let mut next = || parts.next().unwrap_or_default();
    let (number, name, of) =
        (next().parse().expect("the table is generated"), next(), parse_type(next()));
    let if_empty = match next() {
        "omit" => IfEmpty::Omit,
        "null" => IfEmpty::Null,
        _ => IfEmpty::AsStored,
    };
    Field { number, name, of, if_empty }
}

fn parse_type(word: &'static str) -> Type {
    let inner = |prefix| word.strip_prefix(prefix).map(|rest| Box::new(parse_type(rest)));
    let collection = inner("[]").map(Type::List).or_else(|| inner("{}").map(Type::Map));
    collection.or_else(|| inner("<").map(Type::Wrapped)).unwrap_or(match word {
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "bool" => Type::Bool,
        "int" => Type::Int,
        "double" => Type::Double,
        "time" => Type::Time,
        "microtime" => Type::MicroTime,
        "quantity" => Type::Quantity,
        "intorstring" => Type::IntOrString,
        "json" => Type::Json,
        "schemaorlist" => Type::SchemaOrList,
        "schemaorbool" => Type::SchemaOrBool,
        "schemaorstrings" => Type::SchemaOrStrings,
        name => Type::Struct(name),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_each_type_that_it_names() {
        fn check(of: &Type) {
            match of {
                Type::List(inner) | Type::Map(inner) | Type::Wrapped(inner) => check(inner),
                Type::Struct(name) => assert!(STRUCTS.contains_key(name), "{name}"),
                _ => {}
            }
        }
        STRUCTS.keys().flat_map(|name| fields(name)).for_each(|field| check(&field.of));
        assert!(KINDS.len() > 150 && KINDS.iter().all(|kind| STRUCTS.contains_key(kind.type_name)));
    }
}
