//! An nftables ruleset as a map of items, and the `nft -f` script that applies a change to it in one transaction.
//!
//! Only numbers, addresses, digests and fixed words reach a script. Names and labels from users never do.

use crate::Changes;
use compact_str::{CompactString, format_compact};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write};
use std::net::IpAddr;

/// The name of the table in each family.
pub const TABLE: &str = "balsa";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    V4,
    V6,
}

/// Something in the table. Its value is the declaration of a set or map, the lines of a chain, or an element's data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    Set(Family, CompactString),
    Chain(Family, CompactString),
    /// The set's name and the element's key.
    Element(Family, CompactString, CompactString),
}

impl Family {
    pub const ALL: [Family; 2] = [Family::V4, Family::V6];

    pub fn of(address: IpAddr) -> Family {
        if address.is_ipv4() { Family::V4 } else { Family::V6 }
    }

    pub(crate) fn address_type(self) -> &'static str {
        if self == Family::V4 { "ipv4_addr" } else { "ipv6_addr" }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Family::V4 { "ip" } else { "ip6" })
    }
}

/// Collects the items that one owner contributes.
#[derive(Default)]
pub(crate) struct Items(pub(crate) BTreeMap<Item, CompactString>);

impl Items {
    pub(crate) fn set(&mut self, family: Family, name: &str, declaration: impl Into<CompactString>) {
        self.0.insert(Item::Set(family, name.into()), declaration.into());
    }

    /// A first line that starts with `type` declares the chain's hook.
    pub(crate) fn chain(&mut self, family: Family, name: &str, lines: &[String]) {
        self.0.insert(Item::Chain(family, name.into()), lines.join("\n").into());
    }

    /// `data` is empty for an element of a set. The first value given for a key is kept.
    pub(crate) fn element(&mut self, family: Family, set: &str, key: impl fmt::Display, data: impl fmt::Display) {
        self.0
            .entry(Item::Element(family, set.into(), format_compact!("{key}")))
            .or_insert_with(|| format_compact!("{data}"));
    }

    /// Adds a chain that is named after its rules, so that owners with the same rules share it, and returns the name.
    pub(crate) fn shared_chain(&mut self, family: Family, prefix: &str, lines: &[String]) -> String {
        let name = digest_name(prefix, &lines.join("\n"));
        self.chain(family, &name, lines);
        name
    }
}

/// `PREFIX_` and 96 bits of the digest of `text`.
pub(crate) fn digest_name(prefix: &str, text: &str) -> String {
    format!("{prefix}_{}", hex::encode(&Sha256::digest(text)[..12]))
}

/// The commands that empty both tables. Adding a table first makes its deletion succeed on a new node.
pub fn reset() -> String {
    let reset =
        |family| format!("add table {family} {TABLE}\ndelete table {family} {TABLE}\nadd table {family} {TABLE}\n");
    Family::ALL.map(reset).concat()
}

/// Writes one command for each set, with all its elements.
fn write_elements(out: &mut String, verb: &str, elements: &[(Family, &str, &str, &str)]) -> fmt::Result {
    for group in elements.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)) {
        write!(out, "{verb} element {} {TABLE} {} {{ ", group[0].0, group[0].1)?;
        for (i, (_, _, key, data)) in group.iter().enumerate() {
            write!(out, "{}{key}{}{data}", if i == 0 { "" } else { ", " }, if data.is_empty() { "" } else { " : " })?;
        }
        out.push_str(" }\n");
    }
    Ok(())
}

/// The commands that apply `changes`. Everything is created before it is referred to and deleted after.
pub fn script(changes: &Changes<Item, CompactString>) -> String {
    let mut out = String::new();
    write_script(&mut out, changes).expect("writing to a String does not fail");
    out
}

fn write_script(out: &mut String, changes: &Changes<Item, CompactString>) -> fmt::Result {
    let (mut rules, mut deletions) = (String::new(), String::new());
    let (mut added, mut removed, mut deleted_sets) = (Vec::new(), Vec::new(), BTreeSet::new());
    // Sets sort before chains, and chains before elements.
    for (item, change) in changes {
        let (old, new) = (change.old.as_deref(), change.new.as_deref());
        match item {
            Item::Set(family, name) => {
                let noun =
                    if new.or(old).is_some_and(|declaration| declaration.contains(" : ")) { "map" } else { "set" };
                match new {
                    Some(declaration) => writeln!(out, "add {noun} {family} {TABLE} {name} {{ {declaration}; }}")?,
                    None => drop(deleted_sets.insert((*family, name.as_str(), noun))),
                }
            }
            Item::Chain(family, name) => {
                let mut lines = new.unwrap_or("").lines().peekable();
                let hook = lines.next_if(|line| line.starts_with("type ")).map(|hook| format!(" {{ {hook}; }}"));
                match old {
                    None => writeln!(out, "add chain {family} {TABLE} {name}{}", hook.unwrap_or_default())?,
                    Some(_) => writeln!(rules, "flush chain {family} {TABLE} {name}")?,
                }
                lines.try_for_each(|line| writeln!(rules, "add rule {family} {TABLE} {name} {line}"))?;
                if new.is_none() {
                    writeln!(deletions, "delete chain {family} {TABLE} {name}")?;
                }
            }
            Item::Element(family, set, key) => {
                let goes_with_set =
                    ["set", "map"].iter().any(|noun| deleted_sets.contains(&(*family, set.as_str(), *noun)));
                removed.extend(old.filter(|_| !goes_with_set).map(|_| (*family, set.as_str(), key.as_str(), "")));
                added.extend(new.map(|data| (*family, set.as_str(), key.as_str(), data)));
            }
        }
    }
    write_elements(out, "delete", &removed)?;
    out.push_str(&rules);
    write_elements(out, "add", &added)?;
    for (family, name, noun) in deleted_sets {
        writeln!(out, "delete {noun} {family} {TABLE} {name}")?;
    }
    out.push_str(&deletions);
    Ok(())
}
