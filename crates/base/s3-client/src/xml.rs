//! Reads the text of XML elements by their path. Stores differ in their namespaces, so those are ignored.

use xmlparser::{ElementEnd, Token, Tokenizer};

/// Deeper elements would make the paths cost more than the document's size.
const DEPTH_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 64;

/// The path below the root, such as `Contents/Key`, and the text of each element that has no children.
pub(crate) struct Document(Vec<(String, String)>);

fn unescape(text: &str) -> Option<String> {
    let mut parts = text.split('&');
    let mut plain = parts.next()?.to_string();
    for part in parts {
        let (entity, rest) = part.split_once(';')?;
        plain.push(match entity {
            "amp" => '&',
            "lt" => '<',
            "gt" => '>',
            "quot" => '"',
            "apos" => '\'',
            _ => match entity.strip_prefix("#x") {
                Some(hex) => char::from_u32(u32::from_str_radix(hex, 16).ok()?)?,
                None => char::from_u32(entity.strip_prefix('#')?.parse().ok()?)?,
            },
        });
        plain.push_str(rest);
    }
    Some(plain)
}

impl Document {
    /// `None` unless `body` is a complete document whose root element has a name that starts with `root`.
    pub(crate) fn parse(body: &[u8], root: &str) -> Option<Document> {
        let (mut open, mut text, mut leaves) = (Vec::new(), String::new(), Vec::new());
        for token in Tokenizer::from(str::from_utf8(body).ok()?.trim_start()) {
            match token.ok()? {
                Token::ElementStart { local, .. } => {
                    let name = local.as_str();
                    if (open.is_empty() && !name.starts_with(root))
                        || open.len() == DEPTH_MAX
                        || name.len() > NAME_BYTES_MAX
                    {
                        return None;
                    }
                    open.push(name);
                    text.clear();
                }
                Token::Text { text: part } => text += &unescape(part.as_str())?,
                Token::Cdata { text: part, .. } => text += part.as_str(),
                Token::ElementEnd { end: ElementEnd::Close(..) | ElementEnd::Empty, .. } => {
                    if open.len() == 1 {
                        return Some(Document(leaves));
                    }
                    if !text.trim().is_empty() {
                        leaves.push((open.get(1..)?.join("/"), text.clone()));
                    }
                    text.clear();
                    open.pop();
                }
                _ => {}
            }
        }
        None
    }

    pub(crate) fn all<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(own, _)| own == path).map(|(_, text)| text.as_str())
    }

    pub(crate) fn first(&self, path: &str) -> Option<&str> {
        self.0.iter().find(|(own, _)| own == path).map(|(_, text)| text.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespaces_and_layout_make_no_difference() {
        for body in [
            "<R><A><B>x&#38;&#x3c;</B></A></R>",
            "\n<?xml version=\"1.0\"?>\n<R xmlns=\"urn:any\">\n <A>\n  <B><![CDATA[x&<]]></B>\n </A>\n</R>",
            "<s:R xmlns:s=\"urn:any\"><B>other</B><s:A><C/><s:B>x&amp;&lt;</s:B></s:A></s:R>",
        ] {
            assert_eq!(Vec::from_iter(Document::parse(body.as_bytes(), "R").unwrap().all("A/B")), ["x&<"], "{body}");
        }
    }
}
