//! Reads the records that Balsa stores as JSON in annotations.
//!
//! A read has three results: present, absent and unreadable. An unreadable record permits no creation, deletion or release.

use serde::de::DeserializeOwned;

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("the annotation {key} cannot be read ({why}); correct it, or remove it to discard what it records")]
pub struct Unreadable {
    key: &'static str,
    why: String,
}

/// `text` is the value of the annotation `key`, if the object has one.
pub fn parse<T: DeserializeOwned>(key: &'static str, text: Option<&str>) -> Result<Option<T>, Unreadable> {
    text.map(serde_json::from_str).transpose().map_err(|error| Unreadable { key, why: error.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_another_shape_is_not_absent() {
        assert_eq!(parse::<u8>("a", None), Ok(None));
        assert_eq!(parse::<u8>("a", Some("1")), Ok(Some(1)));
        let error = parse::<u8>("a", Some("{}")).unwrap_err().to_string();
        assert!(error.starts_with("the annotation a cannot be read (invalid type"), "{error}");
    }
}
