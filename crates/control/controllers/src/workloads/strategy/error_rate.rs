//! Judges a canary by the responses that the workers' proxies have counted.

use crate::Context;
use metering::Responses;
use objects::{Key, registry};

/// Fewer responses say too little.
const RESPONSES_MIN: u64 = 20;

fn judge(responses: Responses, percent_max: f64) -> Option<String> {
    let Responses { total, errors } = responses;
    if total < RESPONSES_MIN || errors as f64 * 100.0 <= percent_max * total as f64 {
        return None;
    }
    Some(format!("{errors} of {total} requests to its pods failed, which is more than {percent_max}%"))
}

/// Why a ReplicaSet has failed, if it has. Recent responses show a late failure, and all of them a rare one.
pub(super) fn excess(set: &Key, percent_max: f64, context: &Context) -> Option<String> {
    let history = context.facts.usage.read();
    let reports =
        context.view.list(registry::NODE, "", None).filter_map(|node| history.latest(&node.key.name, context.now));
    let canaries = reports.flat_map(|(report, _)| &report.canaries);
    let (mut recent, mut all) = (Responses::default(), Responses::default());
    for canary in canaries.filter(|one| one.namespace == set.namespace && one.replica_set == set.name) {
        (recent, all) = (recent.plus(canary.recent), all.plus(canary.all));
    }
    judge(recent, percent_max).or_else(|| judge(all, percent_max))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_canary_fails_above_the_limit_and_with_enough_responses() {
        let fails = |total, errors| judge(Responses { total, errors }, 5.0).is_some();
        assert_eq!([fails(19, 19), fails(20, 1), fails(20, 2), fails(1_000, 50)], [false, false, true, false]);
    }
}
