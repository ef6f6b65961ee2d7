//! Notices that the worker's tables were emptied, or replaced by a saved copy.
//!
//! Every transaction adds a chain with a new name, which nothing refers to. The tables are as the worker left them if
//! they have exactly these chains, and the newest still has its rule.

use crate::command::run;
use netplan::nft::{Family, TABLE};
use std::collections::BTreeSet;

const PREFIX: &str = "stamp_";

pub(crate) struct Stamps {
    /// Distinguishes the stamps of different processes.
    process: u64,
    /// The numbers of the stamps in the kernel.
    live: std::ops::Range<u64>,
}

impl Stamps {
    pub(crate) fn new(process: u64) -> Stamps {
        Stamps { process, live: 0..0 }
    }

    fn name(&self, number: u64) -> String {
        format!("{PREFIX}{:016x}_{number}", self.process)
    }

    /// The commands that stamp a transaction. One that `is_whole` has deleted the earlier stamps with the tables.
    pub(crate) fn next(&mut self, is_whole: bool) -> String {
        let name = self.name(self.live.end);
        self.live = if is_whole { self.live.end } else { self.live.start }..self.live.end + 1;
        Family::ALL.map(|f| format!("add chain {f} {TABLE} {name}\nadd rule {f} {TABLE} {name} return\n")).concat()
    }

    /// `chains` are the family and the name of each chain in the worker's tables.
    fn are_listed(&self, chains: &BTreeSet<(&str, &str)>) -> bool {
        let found = chains.iter().filter(|(_, name)| name.starts_with(PREFIX));
        let has = |number| Family::ALL.iter().all(|f| chains.contains(&(&f.to_string(), &self.name(number))));
        found.count() == Family::ALL.len() * self.live.clone().count() && self.live.clone().all(has)
    }

    /// The commands that delete all but the newest.
    fn prune(&mut self) -> String {
        let older = self.live.start..self.live.end.saturating_sub(1);
        self.live.start = older.end;
        let delete = |name: String| {
            Family::ALL.map(|f| format!("flush chain {f} {TABLE} {name}\ndelete chain {f} {TABLE} {name}\n")).concat()
        };
        older.map(|number| delete(self.name(number))).collect()
    }

    /// Whether the tables are known to be as the last transaction left them.
    pub(crate) async fn check(&mut self, chains: &BTreeSet<(&str, &str)>) -> bool {
        if !self.are_listed(chains) {
            return false;
        }
        let script = self.prune();
        if !script.is_empty() && run("nft", &["-f", "-"], &script).await.is_err() {
            return false;
        }
        // `nft flush table` deletes the rules, and leaves the chains.
        let newest = self.name(self.live.start);
        for family in Family::ALL {
            let listed = run("nft", &["--terse", "list", "chain", &family.to_string(), TABLE, &newest], "").await;
            if !listed.is_ok_and(|rules| rules.contains("return")) {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_copy_has_other_stamps() {
        let mut stamps = Stamps::new(1);
        let is_current = |stamps: &Stamps, numbers: &[u64]| {
            let names: Vec<String> = numbers.iter().map(|number| stamps.name(*number)).collect();
            let chains = names.iter().flat_map(|name| [("ip", name.as_str()), ("ip6", name.as_str())]);
            stamps.are_listed(&chains.chain([("ip", "dispatch")]).collect())
        };
        stamps.next(true);
        stamps.next(false);
        assert!(is_current(&stamps, &[0, 1]) && !is_current(&stamps, &[0]) && !is_current(&stamps, &[]));
        assert!(stamps.prune().ends_with("delete chain ip6 balsa stamp_0000000000000001_0\n"));
        assert!(is_current(&stamps, &[1]) && !is_current(&stamps, &[0, 1]), "a copy that was loaded on top");
        assert_eq!(stamps.prune(), "");
        stamps.next(true);
        assert!(is_current(&stamps, &[2]));
    }
}
