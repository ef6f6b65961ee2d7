//! Spreads the objects of a benchmark over namespaces.

use crate::api::Api;
use anyhow::Result;
use objects::{Value, ValueExt, json};
use std::num::NonZeroUsize;

#[derive(clap::Args, Clone, Copy)]
pub(crate) struct Namespaces {
    /// Number of namespaces that share the measured objects equally.
    #[arg(long = "namespaces", value_name = "N", default_value = "1")]
    count: NonZeroUsize,
}

impl Namespaces {
    /// The namespace of object `i`.
    fn name(self, i: usize) -> String {
        match i % self.count {
            0 => "default".into(),
            number => format!("tenant-{number}"),
        }
    }

    /// Creates the namespaces other than `default`.
    pub(crate) async fn create(self, api: &Api) -> Result<()> {
        let namespace =
            |i: usize| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.name(i + 1)}});
        api.create_all("/api/v1/namespaces", self.count.get() - 1, namespace).await
    }

    /// Creates `object(0)` to `object(n - 1)`. `group` is a path such as `/apis/apps/v1`.
    pub(crate) async fn fill(
        self,
        api: &Api,
        (group, resource): (&str, &str),
        n: usize,
        object: impl Fn(usize) -> Value,
    ) -> Result<()> {
        let request = |i: usize| {
            let (namespace, mut object) = (self.name(i), object(i));
            let path = format!("{group}/namespaces/{namespace}/{resource}");
            object.set("metadata.namespace", namespace);
            (path, object.to_string())
        };
        api.send_all("POST", n, request).await
    }

    /// Deletes what `fill` has created. `name(i)` is the name of object `i`.
    pub(crate) async fn delete(
        self,
        api: &Api,
        (group, resource): (&str, &str),
        n: usize,
        name: impl Fn(usize) -> String,
    ) -> Result<()> {
        let path = |i: usize| format!("{group}/namespaces/{}/{resource}/{}", self.name(i), name(i));
        api.send_all("DELETE", n, |i| (path(i), String::new())).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_go_to_the_namespaces_in_turn() {
        let names = |count: usize| [0, 1, 2, 3].map(|i| Namespaces { count: count.try_into().unwrap() }.name(i));
        assert_eq!(names(1), ["default"; 4]);
        assert_eq!(names(3), ["default", "tenant-1", "tenant-2", "default"]);
    }
}
