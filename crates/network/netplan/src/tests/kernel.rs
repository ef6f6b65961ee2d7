//! A model of nftables that runs the scripts of `nft::script`, and rejects what the kernel would reject.

use std::collections::BTreeMap;

/// Objects are keyed by family and name.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Kernel {
    /// The declaration, and the elements.
    sets: BTreeMap<(String, String), (String, BTreeMap<String, String>)>,
    /// The hook, and the rules.
    chains: BTreeMap<(String, String), (String, Vec<String>)>,
}

/// The names that a rule or an element's data refers to, each with whether it is a chain.
fn references(text: &str) -> impl Iterator<Item = (bool, &str)> {
    let words: Vec<&str> = text.split([' ', ',']).collect();
    (0..words.len()).filter_map(move |i| match words[i].strip_prefix('@') {
        Some(set) => Some((false, set)),
        None => (i > 0 && ["goto", "jump"].contains(&words[i - 1])).then(|| (true, words[i])),
    })
}

impl Kernel {
    pub(super) fn run(&mut self, script: &str) {
        for line in script.lines() {
            let words: Vec<&str> = line.splitn(6, ' ').collect();
            let (key, rest) = ((words[2].to_string(), words[4].to_string()), words.get(5).copied().unwrap_or(""));
            let elements = || rest[2..rest.len() - 2].split(", ").map(|one| one.split_once(" : ").unwrap_or((one, "")));
            let is_accepted = match (words[0], words[1]) {
                ("add", "set" | "map") => self.sets.insert(key, (rest.into(), BTreeMap::new())).is_none(),
                ("add", "chain") => self.chains.insert(key, (rest.into(), Vec::new())).is_none(),
                ("flush", "chain") => self.chains.get_mut(&key).map(|chain| chain.1.clear()).is_some(),
                ("add", "rule") => {
                    self.resolves(&key.0, rest)
                        && self.chains.get_mut(&key).map(|chain| chain.1.push(rest.into())).is_some()
                }
                ("add", "element") => elements().all(|(element, data)| {
                    self.resolves(&key.0, data)
                        && self
                            .sets
                            .get_mut(&key)
                            .is_some_and(|set| set.1.insert(element.into(), data.into()).is_none())
                }),
                ("delete", "element") => elements()
                    .all(|(element, _)| self.sets.get_mut(&key).is_some_and(|set| set.1.remove(element).is_some())),
                ("delete", "set" | "map") => !self.is_used(&key, false) && self.sets.remove(&key).is_some(),
                ("delete", "chain") => !self.is_used(&key, true) && self.chains.remove(&key).is_some(),
                _ => false,
            };
            assert!(is_accepted, "the kernel would reject `{line}` in:\n{script}");
        }
    }

    fn resolves(&self, family: &str, text: &str) -> bool {
        references(text).all(|(is_chain, name)| {
            let key = (family.to_string(), name.to_string());
            if is_chain { self.chains.contains_key(&key) } else { self.sets.contains_key(&key) }
        })
    }

    fn is_used(&self, (family, name): &(String, String), is_chain: bool) -> bool {
        let rules = self.chains.iter().filter(|(key, _)| key.0 == *family).flat_map(|(_, chain)| &chain.1);
        let data = self.sets.iter().filter(|(key, _)| key.0 == *family).flat_map(|(_, set)| set.1.values());
        rules.chain(data).any(|text| references(text).any(|reference| reference == (is_chain, name)))
    }
}
