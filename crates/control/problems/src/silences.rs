//! The ConfigMap `kube-system/balsa-silences`. Each key names a problem, and its value is the end of the silence.

use objects::problem::CLUSTER_NAMESPACE;
use objects::views::ConfigMap;
use objects::{Key, Timestamp, registry};
use state::View;

pub const NAME: &str = "balsa-silences";
/// The key that silences every problem.
pub const ALL: &str = "all";

/// The key for one problem. A namespace contains no dot.
pub fn entry(namespace: &str, name: &str) -> String {
    format!("{namespace}.{name}")
}

/// The end of a problem's silence, if that is in the future.
pub(crate) fn until(id: &Key, view: &View, now: Timestamp) -> Option<Timestamp> {
    let data = view.get(&Key::new(registry::CONFIG_MAP, CLUSTER_NAMESPACE, NAME))?.view::<ConfigMap>().data();
    let ends = [ALL, &entry(&id.namespace, &id.name)].map(|key| data.get(key).and_then(Timestamp::parse));
    ends.into_iter().flatten().max().filter(|end| *end > now)
}
