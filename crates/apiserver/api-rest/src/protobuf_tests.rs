//! For every kind, an object is stored alike whether a Go client writes it as JSON or as protobuf.

use crate::protobuf;
use objects::fields::{self, Field, Type};
use objects::schema::schemas;
use objects::{Value, json, registry};
use prost::encoding::{WireType, encode_key, encode_varint};

/// Deep enough for the probes of a CronJob's containers.
const DEPTH_MAX: usize = 10;
/// More than the highest field number of the API.
const NUMBERS: u64 = 64;

fn delimited(number: u64, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(number as u32, WireType::LengthDelimited, &mut bytes);
    encode_varint(content.len() as u64, &mut bytes);
    [&bytes, content].concat()
}

fn integer(number: u64, value: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(number as u32, WireType::Varint, &mut bytes);
    encode_varint(value, &mut bytes);
    bytes
}

/// Builds an object in both encodings, with every field set.
struct Builder {
    /// Scalars have their zero value.
    is_zero: bool,
    /// The types that are being built.
    path: Vec<&'static str>,
}

impl Builder {
    fn value(&mut self, number: u64, ty: &'static str) -> Option<(Value, Vec<u8>)> {
        let (n, text) = if self.is_zero { (0, "") } else { (7, "a") };
        Some(match ty {
            "s" => (text.into(), delimited(number, text.as_bytes())),
            "i" => (n.into(), integer(number, n)),
            "t" => ((n > 0).into(), integer(number, n.min(1))),
            "b" => ("YQ==".into(), delimited(number, b"a")),
            "Q" => ("1Gi".into(), delimited(number, &delimited(1, b"1Gi"))),
            "I" => (n.into(), delimited(number, &[integer(1, 0), integer(2, n)].concat())),
            "T" => ("1970-01-01T00:00:01Z".into(), delimited(number, &integer(1, 1))),
            "M" => {
                ("1970-01-01T00:00:01.000002Z".into(), delimited(number, &[integer(1, 1), integer(2, 2_000)].concat()))
            }
            "F" => (json!({"k": 1}), delimited(number, &delimited(1, br#"{"k":1}"#))),
            _ if self.path.len() == DEPTH_MAX || self.path.contains(&ty) || ty.contains("PropsOr") => return None,
            _ => {
                let inner = fields::by_name(ty)?;
                self.path.push(ty);
                let (value, bytes) = self.message(inner);
                self.path.pop();
                (value, delimited(number, &bytes))
            }
        })
    }

    fn field(&mut self, field: &Field) -> Option<(Value, Vec<u8>)> {
        if let Some(item) = field.ty.strip_prefix('%') {
            let (value, bytes) = self.value(2, item)?;
            return Some((json!({"k": value}), delimited(field.number, &[delimited(1, b"k"), bytes].concat())));
        }
        let (value, bytes) = self.value(field.number, field.ty.trim_start_matches('*'))?;
        Some((if field.ty.starts_with('*') { json!([value]) } else { value }, bytes))
    }

    fn message(&mut self, ty: &Type) -> (Value, Vec<u8>) {
        let (mut object, mut encoded) = (objects::Map::new(), Vec::new());
        for field in (1..NUMBERS).filter_map(|number| ty.by_number(number)) {
            let Some((value, bytes)) = self.field(field) else { continue };
            encoded.extend(bytes);
            match (field.name, value) {
                ("^", Value::Object(embedded)) => object.extend(embedded),
                // Go leaves these out of JSON.
                (_, zero) if field.omits_zero() && (zero == "" || zero == 0 || zero == false) => {}
                (name, value) => drop(object.insert(name.into(), value)),
            }
        }
        (object.into(), encoded)
    }
}

#[test]
fn every_kind_is_stored_alike_from_json_and_protobuf() {
    // client-go has no protobuf client for an APIService.
    for served in registry::served().filter(|one| one.kind.id != registry::API_SERVICE && !one.kind.is_of_balsa()) {
        for is_zero in [false, true] {
            let ty = fields::by_schema(served.schema).unwrap_or_else(|| panic!("{}", served.schema));
            let (mut written, bytes) = Builder { is_zero, path: Vec::new() }.message(ty);
            (written["apiVersion"], written["kind"]) = (served.api_version().into(), served.kind.kind.into());
            let types =
                [delimited(1, served.api_version().as_bytes()), delimited(2, served.kind.kind.as_bytes())].concat();
            let body = [b"k8s\0".to_vec(), delimited(1, &types), delimited(2, &bytes)].concat();
            let mut decoded = protobuf::decode(&body).unwrap();
            for object in [&mut written, &mut decoded] {
                assert_eq!(schemas().check(served.schema, object).mistyped, [], "{}", served.schema);
                schemas().normalize(served.schema, object);
            }
            assert_eq!(objects::json::differences(&written, &decoded), Vec::<String>::new(), "{}", served.schema);
        }
    }
}
