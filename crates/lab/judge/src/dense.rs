//! Every revision up to the last has one event, and a txn's events stand together.
//!
//! Source: `state::State::apply`, which numbers each change; etcd's watch guarantee "atomic" rests on it.

use crate::history::History;

pub(crate) fn check(history: &History) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut next = 1;
    let mut open_until = 0;
    for (revision, (_, fact)) in &history.truth {
        if *revision != next {
            wrong.push(format!("no master reported revisions {next} to {}", revision - 1));
        }
        if *revision <= open_until && fact.txn_end != open_until {
            wrong.push(format!(
                "revision {revision} is inside another transaction, which ends at revision {open_until}"
            ));
        }
        open_until = open_until.max(fact.txn_end);
        next = revision + 1;
    }
    if open_until >= next {
        wrong.push(format!(
            "a transaction ends at revision {open_until}, but the last event is at revision {}",
            next - 1
        ));
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::check;
    use crate::fixture::history;

    #[test]
    fn gaps_and_torn_txns_are_found() {
        assert_eq!(check(&history("1 a=x  2-3 a=y b=y")), [""; 0]);
        assert_eq!(check(&history("1 a=x  3 a=y")), ["no master reported revisions 2 to 2"]);
        let mut torn = history("1-2 a=x b=x");
        torn.truth.remove(&2);
        assert_eq!(check(&torn), ["a transaction ends at revision 2, but the last event is at revision 1"]);
    }
}
