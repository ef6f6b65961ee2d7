//! Prints the objects of an import as YAML.

use crate::report::Report;
use crate::target;
use anyhow::Result;
use cli_support::text::printable;
use inventory::group_and_kind;
use inventory::{hold, pods};
use objects::views::Object;
use objects::{Value, ValueExt};

/// A Secret without its values is a comment, so that applying the output cannot empty it.
pub(crate) fn yaml(report: &Report, shows_secrets: bool, is_stopped: bool) -> Result<String> {
    let mut text = String::new();
    for (entry, object) in report.entries.iter().filter_map(|entry| Some((entry, entry.object.as_ref()?))) {
        text += "---\n";
        if group_and_kind(object) == ("", "Secret") && !shows_secrets {
            let keys = ["data", "stringData"]
                .iter()
                .filter_map(|field| object.at(field).as_object())
                .flat_map(|all| all.keys());
            let keys = Vec::from_iter(keys.cloned()).join(", ");
            text +=
                &printable(&format!("# {} with the keys [{keys}] is omitted; pass --show-secrets", entry.subject()));
            text += "\n";
            continue;
        }
        let mut body = target::body(object);
        Object::edit(&mut body).status().remove();
        let annotations = pods::template_mut(&mut body).and_then(|pod| pod.pointer_mut("/metadata/annotations"));
        if !shows_secrets && let Some(Value::Object(all)) = annotations {
            // A weak password could be guessed from its digest.
            all.remove(compose::SECRETS_DIGEST);
        }
        if is_stopped && !entry.is_server {
            hold::hold(&mut body);
        }
        // kubectl rejects a block scalar that starts with a tab.
        let options = serde_saphyr::ser_options! { prefer_block_scalars: !body.to_string().contains("\\t") };
        text += &serde_saphyr::to_string_with_options(&body, options)?;
    }
    Ok(text)
}
