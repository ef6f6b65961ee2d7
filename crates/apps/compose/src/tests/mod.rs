//! Translations of small projects. The crate `import` tests each key, together with its report.

mod deploying;
mod environments;
mod generated;

use super::*;
use std::path::Path;

fn write(directory: &Path, files: &[(&str, &str)]) {
    for (name, text) in files {
        std::fs::create_dir_all(directory.join(name).parent().unwrap()).unwrap();
        std::fs::write(directory.join(name), text).unwrap();
    }
}

/// Leaves the values of variables in the commands, where the output of `docker compose config` has them.
fn translated(source: &Path, cluster: &Inventory) -> Result<Translation> {
    translate_with(&Model::read_with(source, Variables::default())?, cluster, &Options::default(), Pins::All, |_| {})
}
